<script lang="ts">
  import { untrack } from "svelte";
  import type { Policy } from "../api/objects";
  import Field from "../components/Field.svelte";
  import Pairs from "../components/Pairs.svelte";
  import { argumentText, settingValue } from "../lib/form";
  import DataLoss from "./DataLoss.svelte";
  import { limitOf } from "./limits";
  import { POLICY_TARGETS } from "./policies";

  const { policy }: { policy?: Policy } = $props();
  const LIMITS = ["max-length", "max-length-bytes", "message-ttl", "delivery-limit", "max-age", "expires"];
  const KEYS = [
    ...LIMITS,
    "overflow",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
    "consumer-timeout",
    "delayed-retry-type",
    "delayed-retry-min",
    "delayed-retry-max",
    "alternate-exchange",
  ];

  const before = untrack(() => policy);
  const old = new Map(Object.entries(before?.definition ?? {}).map(([name, value]) => [name, argumentText(value)]));
  let pattern = $state(before?.pattern ?? "");
  let target = $state(before?.apply_to ?? "queues");
  let priority = $state(String(before?.priority ?? 0));
  let rows = $state([...old].map(([name, value]) => ({ name, value })));

  // Queues that the policy did not reach before get all of its limits.
  const mayReachMore = $derived(
    pattern !== before?.pattern || target !== before.apply_to || Number(priority) > before.priority,
  );
  const isStricter = (name: string, value: string) =>
    mayReachMore ||
    (value !== old.get(name) && !(limitOf(value) < Infinity && limitOf(value) >= limitOf(old.get(name))));
  const stricter = $derived(
    rows
      .filter(({ name, value }) => LIMITS.includes(name) && isStricter(name, settingValue(name, value)))
      .map(({ name }) => name),
  );
  const refuses = (overflow?: string) => overflow?.startsWith("reject-publish");
  const startsDropping = $derived(
    refuses(old.get("overflow")) && !refuses(rows.find(({ name }) => name === "overflow")?.value),
  );
</script>

{#if !before}<Field name="name" label="Name" required />{/if}
<Field
  name="pattern"
  label="Pattern"
  placeholder="^orders\."
  hint="A regular expression. An empty one matches every name."
  bind:value={pattern}
/>
<div class="fields">
  <Field name="apply_to" label="Applies to" options={POLICY_TARGETS} bind:value={target} />
  <Field
    name="priority"
    label="Priority"
    hint="Only the highest matching policy applies."
    pattern="-?[0-9]+"
    title="A whole number"
    bind:value={priority}
  />
</div>
<fieldset>
  <legend>Definition</legend>
  <Pairs name="definition" noun="key" suggestions={KEYS} bind:rows />
</fieldset>
<DataLoss
  reasons={target === "exchanges"
    ? []
    : [
        stricter.length > 0 &&
          `Matching queues get the new ${new Intl.ListFormat("en").format(stricter)} at once, also for the messages that they hold.`,
        stricter.includes("expires") && "Unused queues will be deleted.",
        !!startsDropping && "Full queues will drop their oldest messages instead of refusing new ones.",
      ]}
/>
