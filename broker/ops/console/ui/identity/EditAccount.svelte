<script lang="ts">
  import Edit from "../actions/Edit.svelte";
  import type { Account } from "../api/identity";
  import Field from "../components/Field.svelte";
  import type { Form } from "../lib/form";
  import { change, itemUrl } from "./change.svelte";
  import QuotaFields from "./QuotaFields.svelte";
  import { readQuota } from "./values";

  const { account }: { account?: Account } = $props();
  const LIMITS = [
    ["max_connections", "Connections"],
    ["max_subscriptions", "Subscriptions"],
    ["max_payload", "Payload (bytes)"],
  ] as const;

  const save = (form: Form, before?: Account) =>
    change(
      "PUT",
      itemUrl("accounts", before?.name ?? form.text("name") ?? "", { create_only: !before }),
      {
        ...Object.fromEntries(LIMITS.map(([limit]) => [limit, form.number(limit)])),
        description: form.text("description"),
        quota: readQuota(form),
      },
      form.version,
    );
</script>

<Edit noun="account" item={account} name={account?.name} {save}>
  {#snippet fields(account)}
    {#if !account}<Field name="name" label="Name" required />{/if}
    <Field name="description" label="Description" value={account?.description} />
    <fieldset>
      <legend>Limits on each node</legend>
      <div class="fields">
        {#each LIMITS as [name, label] (name)}
          <Field {name} {label} value={account?.[name]?.toString()} placeholder="No limit" integer />
        {/each}
      </div>
    </fieldset>
    <QuotaFields quota={account?.quota} legend="Quota on each node, for all users together" />
  {/snippet}
</Edit>
