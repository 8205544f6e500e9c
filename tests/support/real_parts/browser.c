/* Preloaded into Chromium. Refuses subscriptions to changes of the network, and a high priority; see browser.py. */
#define _GNU_SOURCE
#include <errno.h>
#include <linux/netlink.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

static int is_routing_socket(int descriptor) {
    int protocol;
    socklen_t size = sizeof protocol;
    return getsockopt(descriptor, SOL_SOCKET, SO_PROTOCOL, &protocol, &size) == 0 && protocol == NETLINK_ROUTE;
}

int setpriority(__priority_which_t kind, id_t id, int nice) {
    if (nice < 0) {
        errno = EACCES;
        return -1;
    }
    return syscall(SYS_setpriority, kind, id, nice);
}

int bind(int descriptor, const struct sockaddr *address, socklen_t size) {
    const struct sockaddr_nl *netlink = (const struct sockaddr_nl *)address;
    if (address->sa_family == AF_NETLINK && netlink->nl_groups && is_routing_socket(descriptor)) {
        errno = EPERM;
        return -1;
    }
    return syscall(SYS_bind, descriptor, address, size);
}
