// Keep generated images in this browser's IndexedDB, so that they never reach the home or another user.
//
// An entry has `image` and `inputs` (files), `options` (the form's values), `model` (`name` and `title`),
// `about` (a line of text), `created` (milliseconds) and `bytes`. The database adds an ascending `id`.

const TABLE = "images";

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

  /** Store an entry, and remove the oldest entries that exceed a limit. */
  async add(entry) {
    const files = [entry.image, ...entry.inputs, new Blob([JSON.stringify(entry)])];
    const bytes = files.reduce((sum, file) => sum + file.size, 0);
    if (bytes > this.maxBytes) throw new Error("With its inputs, it is larger than the whole history may be.");
    await this.#transact("readwrite", async (table) => {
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

  /** Run `work` in one transaction, and return its result once the transaction is committed. */
  async #transact(mode, work) {
    const opening = indexedDB.open(this.name);
    opening.onupgradeneeded = () => opening.result.createObjectStore(TABLE, { keyPath: "id", autoIncrement: true });
    const database = await awaitRequest(opening);
    try {
      const transaction = database.transaction(TABLE, mode);
      const committed = new Promise((resolve, reject) => {
        transaction.oncomplete = resolve;
        transaction.onabort = () => reject(transaction.error);
      });
      const [result] = await Promise.all([work(transaction.objectStore(TABLE)), committed]);
      return result;
    } finally {
      database.close();
    }
  }
}
