// Read and build the gallery's address, which holds its filters, its page and the record in the viewer.

export const readParameter = (name) => new URLSearchParams(location.search).get(name) ?? "";

/** Return an address with some parameters changed. Empty parameters are left out. */
export function changeAddress(changes, base = location.href) {
  const url = new URL(base, location.href);
  const entries = Object.entries({ ...Object.fromEntries(url.searchParams), ...changes });
  url.search = new URLSearchParams(entries.filter(([, value]) => value).sort());
  return url;
}

export const gridAddress = () => changeAddress({ open: "", open_drop: "", skipped: "" });

/** Return the query string of the parameters that decide which records match. */
export const filterQuery = () => changeAddress({ page: "", size: "", sort: "" }, gridAddress()).search;

/** Return the address that opens the record of a tile's link in the viewer. */
export function viewerAddress(link) {
  const record = new URL(link.href).searchParams;
  return changeAddress({ open: record.get("source"), open_drop: record.get("drop") });
}
