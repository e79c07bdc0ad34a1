<script lang="ts">
  import Edit from "../actions/Edit.svelte";
  import Action from "../actions/Action.svelte";
  import type { QuotaUse } from "../api/identity";
  import Field from "../components/Field.svelte";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import AccountField from "../identity/AccountField.svelte";
  import { change, itemUrl } from "../identity/change.svelte";
  import QuotaFields from "../identity/QuotaFields.svelte";
  import Remove from "../identity/Remove.svelte";
  import { rates, readQuota, source } from "../identity/values";
  import { badge, type Column, node } from "../lib/cells";
  import type { Form } from "../lib/form";
  import { duration } from "../lib/format";

  const SCOPES = { user: "One user", default_user: "Each user, by default", account: "The whole account" };
  let scope = $state("user");

  const subject = (row: QuotaUse) => row.user ?? SCOPES[row.scope];
  const urlOf = ({ scope, account, user }: QuotaUse) => itemUrl("quotas", scope, { account, user });

  const columns: Column<QuotaUse>[] = [
    { label: "Applies to", sort: "name", cell: subject },
    { label: "Account", cell: (row) => row.account },
    { label: "Source", cell: (row) => (row.source ? source(row.source) : badge("role or default")) },
    { label: "Limits on each node", cell: (row) => rates(row.quota) },
    {
      label: "Now",
      sort: "throttled",
      cell: (row) => row.throttled && [badge("Throttled", "warning"), row.throttled_nodes.map(node)],
    },
    {
      label: "Paused in total",
      numeric: true,
      cell: (row) => row.throttled_seconds > 0 && duration(Math.ceil(row.throttled_seconds)),
    },
  ];

  async function save(form: Form, before?: QuotaUse) {
    const quota = readQuota(form);
    if (!quota) throw new Error("Enter at least one rate.");
    const params = { account: form.text("account"), user: form.text("user") };
    await change("PUT", before ? urlOf(before) : itemUrl("quotas", scope, params), quota, form.version);
  }
</script>

<Heading title="Quotas" about="A client that exceeds a quota is paused. No message is dropped.">
  <Action
    label="Set quota"
    needs="administrator"
    icon="plus"
    variant="primary"
    run={(form) => save(form).then(() => "Saved the quota")}
  >
    <div class="fields">
      <AccountField />
      <Field name="scope" label="Applies to" options={SCOPES} bind:value={scope} />
      {#if scope === "user"}<Field name="user" label="User" placeholder="NAME or ISSUER:NAME" required />{/if}
    </div>
    <QuotaFields />
  </Action>
</Heading>
<List
  path="quotas"
  icon="gauge"
  {columns}
  key={(row) => JSON.stringify([row.account, row.scope, row.user])}
  hint="Set a quota to keep one user or account from taking a whole node."
>
  {#snippet actions(row)}
    {#if row.source === "managed"}
      <Edit noun="quota" item={row} name="({subject(row)})" {save}>
        {#snippet fields(opened)}<QuotaFields quota={opened?.quota} />{/snippet}
      </Edit>
      <Remove
        what="the quota ({subject(row)})"
        url={urlOf(row)}
        effect="Other quotas of the user, its roles or its account still apply."
      />
    {/if}
  {/snippet}
</List>
