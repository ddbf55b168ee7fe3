// The types that the programs need from modules which only the image has.
declare module "node:http" {
  interface Message {
    url: string;
    statusCode: number;
    resume(): Message;
    on(event: "end", listener: () => void): void;
  }
  interface Reply {
    writeHead(status: number, headers?: Record<string, string>): Reply;
    write(text: string): void;
    end(text?: string): void;
    on(event: "close", listener: () => void): void;
  }
  class Agent {
    constructor(options: { keepAlive: boolean });
  }
  function get(url: string, options: { agent: Agent }, listener: (answer: Message) => void): { on(event: "error", listener: (error: Error) => void): void };
  function createServer(listener: (request: Message, reply: Reply) => void): { keepAliveTimeout: number; listen(port: number, host: string): void };
}
declare module "ws" {
  class WebSocket {
    constructor(url: string);
    send(data: unknown): void;
    on(event: "open" | "message" | "error" | "close", listener: (value: unknown) => void): WebSocket;
  }
  class WebSocketServer {
    constructor(options: { server: object });
    on(event: "connection", listener: (socket: WebSocket) => void): void;
  }
}
declare module "node:process" {
  const argv: string[];
  const env: Record<string, string>;
}
declare module "node:*";
declare module "@grpc/grpc-js";
