// A Node server with pages, server-sent events, a long poll and a websocket. /order calls $API with fetch.
/// <reference path="modules.d.ts" />
import { createServer } from "node:http";
import { env } from "node:process";
import { WebSocketServer } from "ws";

async function order() {
  const answer = await fetch(`${env.API}/order`);
  await answer.text();
  return answer.ok ? 200 : 502;
}

const server = createServer(async (request, reply) => {
  if (request.url === "/events") {
    reply.writeHead(200, { "content-type": "text/event-stream" }).write("data: hello\n\n");
    const timer = setInterval(() => reply.write("data: tick\n\n"), 10000);
    reply.on("close", () => clearInterval(timer));
  } else if (request.url === "/poll") {
    setTimeout(() => reply.writeHead(204).end(), 25000);
  } else if (request.url === "/order") {
    reply.writeHead(await order().catch(() => 502)).end("order\n");
  } else {
    reply.writeHead(["/", "/healthz"].includes(request.url) ? 200 : 404).end("page\n");
  }
});
// Longer than Envoy's, so that there is no keep-alive race.
server.keepAliveTimeout = 3700 * 1000;
new WebSocketServer({ server }).on("connection", (socket) => socket.on("message", (data) => socket.send(data)).on("error", console.error));
server.listen(3000, "0.0.0.0");
