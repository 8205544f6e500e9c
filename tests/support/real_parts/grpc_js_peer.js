// A server and a client of @grpc/grpc-js, which work like `serve` and `try_all` of grpcio_peer.py.
const fs = require("fs");
const { once } = require("events");
const grpc = require("@grpc/grpc-js");

const same = (bytes) => bytes;
const method = (name, requestStream, responseStream) => ({
  path: `/test.Echo/${name}`, requestStream, responseStream,
  requestSerialize: same, requestDeserialize: same, responseSerialize: same, responseDeserialize: same,
});
const ECHO = {
  unary: method("Unary", false, false),
  repeat: method("Repeat", false, true),
  join: method("Join", true, false),
  chat: method("Chat", true, true),
  refuse: method("Refuse", true, false),
};
const REFUSAL = "not for you: 100 %";

// Each unary call takes `work` seconds.
async function serve({ port = 0, cert, key, journal, work = 0 }) {
  const server = new grpc.Server(), lines = fs.openSync(journal ?? "/dev/null", "a");
  process.on("SIGTERM", () => server.tryShutdown(() => process.exit(0)));
  server.addService(ECHO, {
    unary(call, answer) {
      fs.writeSync(lines, `${call.request.subarray(0, 20)}\n`);
      const trailers = new grpc.Metadata();
      for (const note of call.metadata.get("note-bin")) trailers.add("note-bin", note);
      if (work) setTimeout(answer, 1000 * work, null, call.request, trailers);
      else answer(null, call.request, trailers);
    },
    repeat(call) {
      for (let i = 0; i < 3; i++) call.write(call.request);
      call.end();
    },
    join(call, answer) {
      const parts = [];
      call.on("data", (part) => parts.push(part)).on("end", () => answer(null, Buffer.concat(parts)));
    },
    chat(call) {
      call.sendMetadata(new grpc.Metadata());
      call.on("data", (part) => call.write(part)).on("end", () => call.end());
    },
    refuse: (call, answer) => answer({ code: grpc.status.PERMISSION_DENIED, details: REFUSAL }),
  });
  const bind = (wanted, credentials) => new Promise((resolve, reject) =>
    server.bindAsync(`127.0.0.1:${wanted}`, credentials, (error, bound) => (error ? reject(error) : resolve(bound))));
  const ports = [await bind(port, grpc.ServerCredentials.createInsecure())];
  if (cert) {
    const pair = { cert_chain: fs.readFileSync(cert), private_key: fs.readFileSync(key) };
    ports.push(await bind(0, grpc.ServerCredentials.createSsl(null, [pair])));
  }
  return ports;
}

async function try_all({ target, ca }) {
  const credentials = ca ? grpc.credentials.createSsl(fs.readFileSync(ca)) : grpc.credentials.createInsecure();
  const client = new (grpc.makeGenericClientConstructor(ECHO))(target, credentials, { "grpc.enable_http_proxy": 0 });
  const options = { deadline: Date.now() + 120000 };
  const large = Buffer.alloc(2000000, "large");
  const parts = Array.from({ length: 2000 }, (_, number) => Buffer.from(`${number},`));
  const upload = (name, messages) => new Promise((resolve) => {
    const call = client[name](options, (error, answer) => resolve(error ?? answer));
    for (const message of messages) call.write(message);
    call.end();
  });
  const right = {};

  const note = Buffer.from([0, 255]), metadata = new grpc.Metadata();
  metadata.add("note-bin", note);
  const unary = client.unary(large, metadata, options, (error, answer) => (right.unary = !error && answer.equals(large)));
  right.metadata = (await once(unary, "status"))[0].metadata.get("note-bin")[0].equals(note);
  right["server stream"] = (await client.repeat(large, options).toArray()).filter((each) => each.equals(large)).length === 3;
  right["client stream"] = Buffer.concat(parts).equals(await upload("join", parts));

  const chat = client.chat(options), answers = [];
  await once(chat, "metadata");
  for (const part of parts.slice(0, 100)) {
    chat.write(part);
    answers.push((await once(chat, "data"))[0]);
  }
  chat.end();
  const [status] = await once(chat, "status");
  right["both streams"] = status.code === grpc.status.OK && answers.every((answer, at) => answer.equals(parts[at]));

  const refusal = await upload("refuse", [large, large]);
  right["early status"] = refusal.code === grpc.status.PERMISSION_DENIED && refusal.details === REFUSAL;
  client.close();
  return right;
}

({ serve, try_all })[process.argv[2]](JSON.parse(process.argv[3])).then((result) => console.log(JSON.stringify(result)));
