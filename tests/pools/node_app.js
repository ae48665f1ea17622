// The example for node-postgres in docs/drivers.md. tests/src/clients/pools.rs describes input and output.
"use strict";
const { DatabaseError, Pool } = require("pg");

const connectionString = process.argv[2];
const [workers, firstId, pauseMs] = process.argv.slice(3).map(Number);

/** @param {number} ms */
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

const pool = new Pool({ connectionString, max: 5 });
// Without a listener, the end of an idle connection ends the process.
pool.on("error", (error) => console.error(error.message));

/** @param {number} row */
async function write(row) {
  const deadline = Date.now() + 60000;
  for (;;) {
    try {
      return await pool.query("INSERT INTO t VALUES ($1) ON CONFLICT DO NOTHING", [row]);
    } catch (error) {
      const isTransient = !(error instanceof DatabaseError) || /^(08|57P0[123])/.test(error.code);
      if (!isTransient || Date.now() > deadline) throw error;
      await sleep(50);
    }
  }
}

/** @param {number} worker */
async function work(worker) {
  for (let row = firstId + worker; ; row += workers) {
    await write(row);
    console.log(`${worker} ${row}`);
    await sleep(pauseMs);
  }
}

for (let worker = 0; worker < workers; worker++) work(worker);
process.stdin.on("data", async (seconds) => {
  await pool.query("SELECT pg_sleep($1)", [Number(seconds)]);
  console.log("slept");
});
