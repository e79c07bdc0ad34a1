// Shows grants, and reads them from `GrantFields` and `QuotaFields`.
import type { Grant, Permissions, Quota, Side, Source } from "../api/identity";
import { badge, type Cell } from "../lib/cells";
import type { Form } from "../lib/form";
import { bytes, count } from "../lib/format";
import { readRule } from "../lib/subjects";

export const ADMIN_ROLES = { "": "None", viewer: "Viewer", operator: "Operator", administrator: "Administrator" };

export const RATES: [keyof Quota, string][] = [
  ["messages_per_second", "Messages/s"],
  ["bytes_per_second", "Bytes/s"],
  ["fetch_bytes_per_second", "Fetched bytes/s"],
];

/** Without an allow list, the sides that restrict allow everything, and the others nothing. */
export const SIDES: { side: Side; label: string; restricts: boolean; example: string }[] = [
  { side: "publish", label: "Publish", restricts: false, example: "orders.>" },
  { side: "subscribe", label: "Subscribe", restricts: false, example: "$QUEUE.jobs" },
  { side: "configure", label: "Configure", restricts: true, example: "$QUEUE.jobs" },
  { side: "groups", label: "Kafka groups", restricts: true, example: "billing-*" },
  { side: "transactional_ids", label: "Transactional IDs", restricts: true, example: "billing-*" },
];

export const source = (value: Source) => (value === "file" ? badge("configured") : badge(value, "accent"));

export function rates(quota: Quota): Cell {
  const { messages_per_second: messages, bytes_per_second: sent, fetch_bytes_per_second: fetched } = quota;
  return [
    messages && badge(`${count(messages)} messages/s`),
    sent && badge(`${bytes(Number(sent))}/s`),
    fetched && badge(`fetch ${bytes(Number(fetched))}/s`),
  ];
}

export function summary({ full_access, permissions }: Grant): Cell {
  return [
    full_access && badge("full access", "warning"),
    SIDES.map(({ side }) => permissions?.[side] && badge(side.replace("_", " "))),
  ];
}

export function grantFacts({ full_access, permissions, quota }: Grant): [string, Cell][] {
  const rules = SIDES.flatMap(({ side, label }) =>
    Object.entries(permissions?.[side] ?? {}).map(([effect, list]): [string, Cell] => [
      `${label}: ${effect}`,
      list.length ? list.map((rule) => ({ ...badge(rule), code: true })) : "Nothing",
    ]),
  );
  if (permissions?.allow_responses) rules.push(["Responses", "One to each received request"]);
  return [["Full access", full_access ? "Yes" : "No"], ...rules, ["Quota", rates(quota)]];
}

export function readQuota(form: Form): Quota | undefined {
  return unlessEmpty(Object.fromEntries(RATES.map(([rate]) => [rate, form.number(rate)])));
}

export function readGrant(form: Form) {
  const permissions: Permissions = { allow_responses: form.data.has("allow_responses") || undefined };
  for (const { side, restricts } of SIDES) {
    const allow = form.lines(`${side}.allow`).map(readRule);
    const deny = form.lines(`${side}.deny`).map(readRule);
    permissions[side] = unlessEmpty({
      allow: (restricts ? form.data.has(`${side}.allow`) : allow.length) ? allow : undefined,
      deny: deny.length ? deny : undefined,
    });
  }
  return {
    admin_role: form.text("admin_role"),
    full_access: form.data.has("full_access"),
    permissions: unlessEmpty(permissions),
    quota: readQuota(form),
  };
}

function unlessEmpty<T extends object>(value: T): T | undefined {
  return Object.values(value).some((field) => field !== undefined) ? value : undefined;
}
