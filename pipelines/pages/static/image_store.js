// Keep generated images in this browser's IndexedDB, so that they never reach the home or another user.
//
// An entry has `image` and `inputs` (files), `options` (the form's values), `model` (`name` and `title`),
// `about` (a line of text), `created` (milliseconds) and `bytes`. The database adds an ascending `id`.
//
// A second table has the requests whose images have not arrived yet: `key`, `inputs`, `options`, `model` and `created`.

const TABLE = "images";
const REQUESTS = "requests";

function awaitRequest(request) {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result);
    request.onerror = () => reject(request.error);
  });
}

export class ImageStore {
  /** Each home has a database of its own, because one address serves different homes over time. */
  constructor(home, maxImages, maxBytes) {
    Object.assign(this, { name: `nextscale-generated:${home}`, maxImages, maxBytes });
  }

  /** Return all entries, newest first. The browser reads an entry's files only when they are used. */
  async list() {
    return (await this.#transact("readonly", (table) => awaitRequest(table.getAll()))).reverse();
  }

  /** Return the requests that were started and have not ended, oldest first. */
  async listRequests() {
    const requests = await this.#transact("readonly", (_, table) => awaitRequest(table.getAll()));
    return requests.sort((one, other) => one.created - other.created);
  }

  async addRequest(request) {
    await this.#transact("readwrite", (_, table) => table.put(request));
  }

  async removeRequest(key) {
    await this.#transact("readwrite", (_, table) => table.delete(key));
  }

  /**
   * Store an entry, and remove the oldest entries that exceed a limit.
   *
   * With a `key`, the entry replaces that request. If another tab has done so already, nothing is stored.
   */
  async add(entry, key) {
    const files = [entry.image, ...entry.inputs, new Blob([JSON.stringify(entry)])];
    const bytes = files.reduce((sum, file) => sum + file.size, 0);
    if (bytes > this.maxBytes) throw new Error("With its inputs, it is larger than the whole history may be.");
    await this.#transact("readwrite", async (table, requests) => {
      if (key && !(await awaitRequest(requests.count(key)))) return;
      if (key) requests.delete(key);
      table.add({ ...entry, bytes });
      let total = 0;
      for (const [newer, one] of (await awaitRequest(table.getAll())).reverse().entries()) {
        total += one.bytes;
        if (newer >= this.maxImages || total > this.maxBytes) table.delete(one.id);
      }
    });
  }

  async remove(id) {
    await this.#transact("readwrite", (table) => table.delete(id));
  }

  async clear() {
    await this.#transact("readwrite", (table) => table.clear());
  }

  /** Run `work` on the tables of images and of requests in one transaction, and return its result once the transaction is committed. */
  async #transact(mode, work) {
    const opening = indexedDB.open(this.name, 2);
    opening.onupgradeneeded = ({ oldVersion }) => {
      if (oldVersion < 1) opening.result.createObjectStore(TABLE, { keyPath: "id", autoIncrement: true });
      opening.result.createObjectStore(REQUESTS, { keyPath: "key" });
    };
    const database = await awaitRequest(opening);
    try {
      const transaction = database.transaction([TABLE, REQUESTS], mode);
      const committed = new Promise((resolve, reject) => {
        transaction.oncomplete = resolve;
        transaction.onabort = () => reject(transaction.error);
      });
      const [result] = await Promise.all([work(transaction.objectStore(TABLE), transaction.objectStore(REQUESTS)), committed]);
      return result;
    } finally {
      database.close();
    }
  }
}
