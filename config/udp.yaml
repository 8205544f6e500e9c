# DNS over UDP and TCP, logs, and a VPN. Try it with: dig @127.0.0.1 -p 5300 example.com
listeners:
  dns: # each query is balanced, and goes to another server if no answer comes
    bind: 127.0.0.1:5300
    udp: {pool: dns, mode: query}
    allow: [127.0.0.0/8, 10.0.0.0/8] # strangers could misuse an open resolver for attacks
  dns-tcp: # for answers that do not fit into a datagram
    bind: 127.0.0.1:5300
    tcp: dns
    allow: [127.0.0.0/8, 10.0.0.0/8]
  syslog: # each datagram is balanced, even if there is only one sender
    bind: 127.0.0.1:5140
    udp: {pool: logs, mode: datagram}
  vpn: # a client keeps its server and its source port, also through reloads and upgrades
    bind: 127.0.0.1:51820
    udp: {pool: vpn, idle: 5m}

pools:
  dns:
    backends: [10.0.0.1:53, 10.0.0.2:53, 10.0.0.3:53]
    health_check: tcp
  logs:
    backends: [10.0.1.1:514, 10.0.1.2:514]
  vpn:
    strategy: consistent_hash # a client returns to its server after a pause
    backends: [10.0.2.1:51820, 10.0.2.2:51820]
