// Mark stale assets in Dagster's graph and catalogue, and count them in the link back to the web UI.
//
// Dagster colours an asset only for checks that fail with an error, so a graph that is zoomed out would stay
// green while the check `up_to_date` warns.

const POLL_MILLISECONDS = 10_000;
const QUERY = `{ assetNodes { assetKey { path } groupName assetCheckOrError(checkName: "up_to_date") {
  ... on AssetCheck { executionForLatestMaterialization { evaluation { description } } } } } }`;

const link = document.querySelector("#nextscale-link");
const count = link.appendChild(document.createElement("b"));
let stale = new Set(); // The stale assets' keys as JSON, and the names of their groups.

function markNodes() {
  for (const node of document.querySelectorAll("foreignObject")) {
    const fiber = Object.keys(node).find((name) => name.startsWith("__reactFiber$"));
    // React's key for a node is its asset key as JSON. For a group, the key ends with `:<name>`.
    node.toggleAttribute("data-stale", stale.has(node[fiber]?.key?.split(":").at(-1)));
  }
  // The catalogue calls every asset that was ever built "Materialized".
  for (const anchor of document.querySelectorAll("a[href^='/dagster/assets/']")) {
    const key = anchor.pathname.split("/").slice(3).map(decodeURIComponent);
    anchor.toggleAttribute("data-stale-link", stale.has(JSON.stringify(key)) && anchor.textContent.includes(key.at(-1)));
  }
}

function isStale({ assetCheckOrError }) {
  return assetCheckOrError.executionForLatestMaterialization?.evaluation?.description?.startsWith("stale");
}

async function poll() {
  try {
    if (document.hidden) return;
    const request = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify({ query: QUERY }) };
    const response = await fetch("/dagster/graphql", request).catch(() => null); // Dagster reports a lost server itself.
    if (!response?.ok) return;
    const { data } = await response.json();
    const assets = data.assetNodes.filter(isStale);
    stale = new Set(assets.flatMap(({ assetKey, groupName }) => [JSON.stringify(assetKey.path), groupName]));
    count.textContent = assets.length ? `${assets.length} stale` : "";
    markNodes();
  } finally {
    setTimeout(poll, POLL_MILLISECONDS);
  }
}

new MutationObserver(markNodes).observe(document.body, { childList: true, subtree: true });
poll();
