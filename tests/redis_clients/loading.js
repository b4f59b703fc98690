// Sends one SET with ioredis's default settings, to the port in the first argument.
// Prints "waiting" once ioredis has twice been told that the node is loading, and later the result.

import Redis from "ioredis";

const redis = new Redis(Number(process.argv[2]), "127.0.0.1");
redis.once("connect", () => {
  let received = "";
  redis.stream.on("data", function note(data) {
    received += data;
    if (received.split("\nloading:1\r").length <= 2) return;
    this.off("data", note);
    console.log("waiting");
  });
});
console.log(await redis.set("greeting", "hello").catch((error) => error.message));
redis.disconnect();
