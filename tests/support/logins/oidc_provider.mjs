// npm's oidc-provider with its forms for development, which accept any name. Prints its issuer when it listens.
import {createServer} from 'node:http';
import {createServer as createTlsServer} from 'node:https';
import Provider from 'oidc-provider';

const {client, tls} = JSON.parse(process.argv[2]);
const server = (tls ? createTlsServer(tls) : createServer()).listen(0, '127.0.0.1', () => {
  const issuer = `${tls ? 'https://id.test' : 'http://127.0.0.1'}:${server.address().port}`;
  const provider = new Provider(issuer, {
    clients: [client],
    pkce: {required: () => true},
    claims: {openid: ['sub'], email: ['email', 'email_verified'], profile: ['name']},
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({sub, email: `${sub}@example.com`, email_verified: true}),
    }),
  });
  server.on('request', provider.callback());
  console.log(JSON.stringify(issuer));
});
