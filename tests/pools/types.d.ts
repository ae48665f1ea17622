// The parts of Node.js and node-postgres that node_app.js uses.
declare const process: { argv: string[]; stdin: { on(event: "data", listener: (data: object) => void): void } };

declare module "pg" {
  export class DatabaseError extends Error {
    code: string;
  }
  export class Pool {
    constructor(options: { connectionString: string; max: number });
    on(event: "error", listener: (error: Error) => void): void;
    query(text: string, values: number[]): Promise<object>;
  }
}
