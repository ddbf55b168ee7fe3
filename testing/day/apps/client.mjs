// client.mjs KIND,PAUSE,TARGET...: repeats each call while the file $GATE exists, and prints `ok` or `failed` for it.
/// <reference path="modules.d.ts" />
import { Buffer } from "node:buffer";
import { existsSync } from "node:fs";
import { Agent, get } from "node:http";
import { argv, env } from "node:process";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import grpc from "@grpc/grpc-js";
import { WebSocket } from "ws";

/** @param {number} status */
function checkStatus(status) {
  if (status >= 400) throw Error(`${status}`);
}

/** @type {Record<string, (target: string, pause: number) => () => Promise<unknown>>} */
const kinds = {
  fetch: (url) => async () => {
    const answer = await fetch(url);
    await answer.text();
    checkStatus(answer.status);
  },
  agent: (url) => {
    const agent = new Agent({ keepAlive: true });
    return () =>
      new Promise((done, fail) => {
        get(url, { agent }, (answer) => answer.resume().on("end", () => done(answer.statusCode))).on("error", fail);
      }).then(checkStatus);
  },
  // Reads five events and leaves, like a user who closes the tab.
  events: (url) => async () => {
    const reader = (await fetch(url)).body?.getReader();
    for (let count = 0; count < 5; count++) {
      if (!reader || (await reader.read()).done) throw Error("the stream ended");
    }
    await reader?.cancel();
  },
  socket: (url, pause) => () =>
    new Promise((_, fail) => {
      const socket = new WebSocket(url);
      let timer = 0;
      socket.on("open", () => {
        socket.send("hello");
        timer = setInterval(() => socket.send("hello"), pause * 1000);
      });
      socket.on("message", () => console.log(`ok socket:${url}`)).on("error", fail);
      socket.on("close", (code) => {
        clearInterval(timer);
        fail(Error(`closed with ${code}`));
      });
    }),
  rpc: (target) => {
    const client = new grpc.Client(target, grpc.credentials.createInsecure());
    const request = promisify(client.makeUnaryRequest.bind(client));
    return () => request("/shop.Stock/Get", Buffer.from, String, "item", { deadline: Date.now() + 20000 });
  },
};

argv.slice(2).forEach(async (argument) => {
  const [kind, pause, target] = argument.split(",");
  const call = kinds[kind](target, Number(pause));
  for (; ; await sleep(kind === "socket" ? 1000 : Number(pause) * 1000)) {
    if (!existsSync(env.GATE)) continue;
    await call().then(
      () => console.log(`ok ${kind}:${target}`),
      (error) => console.log(`failed ${kind}:${target} ${error.cause ?? error}`),
    );
  }
});
