import { connect } from "./stomp.js";

/**
 * Each service adds one of the optional fields.
 * @typedef {{order: string, customer: {name: string, email: string}, product: string, quantity: number,
 *   cents?: number, paid?: boolean, stock?: number, grams?: number, notice?: string}} Order
 */

const SHELF = 50;
const CHART_WIDTH = 120;
const CHART_POINTS = 25;
const dollars = new Intl.NumberFormat("en-US", { style: "currency", currency: "USD" });
const totals = { ordered: 0, cents: 0, packed: 0, declined: 0 };
/** @type {WeakMap<Element, number[]>} */
const readings = new WeakMap();

/**
 * @param {string} selector
 * @param {ParentNode} parent
 */
function find(selector, parent = document) {
  const element = parent.querySelector(selector);
  if (!element) throw new Error(`no element matches ${selector}`);
  return element;
}

/**
 * The item of a list with this key. A new one goes first, and the oldest beyond `limit` is removed.
 * @param {string} name
 * @param {string} key
 * @param {number} limit
 */
function item(name, key, limit) {
  const list = find(`#${name}`);
  const existing = [...list.children].find((child) => child.getAttribute("data-key") === key);
  if (existing) return existing;
  const template = /** @type {HTMLTemplateElement} */ (find(`#${name}-item`));
  const created = find("*", document.importNode(template.content, true));
  created.setAttribute("data-key", key);
  list.prepend(created);
  list.children[limit]?.remove();
  return created;
}

/**
 * @param {ParentNode} parent
 * @param {Record<string, string | number>} texts by selector
 */
function fill(parent, texts) {
  for (const [selector, text] of Object.entries(texts)) find(selector, parent).textContent = String(text);
}

/** @param {Order} order */
function showOrder({ order, customer, product, quantity, cents, paid, stock, grams, notice }) {
  const row = item("orders", order, 9);
  fill(row, { b: customer.name, small: order });
  row.classList.toggle("own", order.startsWith("WEB-"));
  const steps = [
    `${quantity} × ${product}`,
    cents !== undefined && dollars.format(cents / 100),
    paid !== undefined && (paid ? "Paid" : "Declined"),
    stock !== undefined && `${stock} left`,
    grams !== undefined && `${(grams / 1000).toFixed(1)} kg`,
    notice !== undefined && "Email sent",
  ];
  row.querySelectorAll("td").forEach((cell, step) => {
    cell.textContent = steps[step] || cell.textContent;
    cell.classList.toggle("declined", cell.textContent === "Declined");
  });
}

/**
 * @param {string | undefined} step
 * @param {Order} order
 */
function showStep(step, { order, customer, product, paid, cents = 0, stock = 0, notice = "" }) {
  if (step === "orders") totals.ordered += 1;
  if (step === "payments" && paid) totals.cents += cents;
  if (step === "payments" && !paid) totals.declined += 1;
  if (step === "parcels") totals.packed += 1;
  if (step === "notifications") fill(item("notices", order, 4), { b: notice, small: customer.email });
  if (step === "inventory") {
    const shelf = item("stock", product, 8);
    fill(shelf, { span: product, b: stock });
    find("line", shelf).setAttribute("x2", String((stock / SHELF) * CHART_WIDTH));
  }
  fill(document, {
    "#ordered": totals.ordered,
    "#revenue": dollars.format(totals.cents / 100),
    "#packed": totals.packed,
    "#declined": totals.declined,
  });
}

/** @param {{zone: string, celsius: number}} reading */
function showReading({ zone, celsius }) {
  const sensor = item("sensors", zone, 8);
  fill(sensor, { span: zone, b: `${celsius.toFixed(1)} °C` });
  const values = [celsius, ...(readings.get(sensor) ?? [])].slice(0, CHART_POINTS);
  readings.set(sensor, values);
  const mean = values.reduce((sum, value) => sum + value) / values.length;
  const points = values.map((value, age) => `${CHART_WIDTH * (1 - age / (CHART_POINTS - 1))},${(mean - value) * 10}`);
  find("polyline", sensor).setAttribute("points", points.join(" "));
}

const { url } = await (await fetch("broker.json", { cache: "no-store" })).json();
const send = connect(
  url,
  ["/topic/shop.#", "/topic/sensors.#"],
  (destination, body) => {
    const [area, step] = destination.split(".");
    const message = JSON.parse(body);
    if (area === "/topic/sensors") return showReading(message);
    showOrder(message);
    showStep(step, message);
  },
  (isLive) => {
    find("#status").textContent = isLive ? "Live over STOMP on WebSocket" : "Disconnected. Retrying…";
    find("#status").classList.toggle("live", isLive);
    find("button").toggleAttribute("disabled", !isLive);
  },
);

const form = /** @type {HTMLFormElement} */ (find("form"));
form.addEventListener("submit", (event) => {
  event.preventDefault();
  const { name, product } = Object.fromEntries(new FormData(form));
  const order = `WEB-${crypto.randomUUID().slice(0, 6).toUpperCase()}`;
  const customer = { name, email: "you@example.com", country: "US" };
  send(`/topic/checkout.${order}`, { order, customer, product, quantity: 1, card: "valid" });
});
