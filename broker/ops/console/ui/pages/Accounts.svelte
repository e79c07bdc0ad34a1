<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import type { Account } from "../api/identity";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import { change, itemUrl } from "../identity/change.svelte";
  import EditAccount from "../identity/EditAccount.svelte";
  import { rates, source } from "../identity/values";
  import { badge, type Column, link } from "../lib/cells";
  import type { Form } from "../lib/form";
  import { bytes, plural } from "../lib/format";
  import { route, setParams } from "../lib/route.svelte";
  import { session } from "../lib/session.svelte";

  const columns: Column<Account>[] = [
    { label: "Name", sort: "name", cell: ({ name }) => link("users", name, { account: name }) },
    { label: "Source", cell: (row) => source(row.source) },
    { label: "Description", cell: (row) => row.description },
    {
      label: "Limits",
      cell: ({ max_connections: connections, max_subscriptions: subscriptions, max_payload: payload }) => [
        connections !== null && badge(plural(connections, "connection")),
        subscriptions !== null && badge(plural(subscriptions, "subscription")),
        payload !== null && badge(`${bytes(payload)} payload`),
      ],
    },
    { label: "Quota", cell: (row) => rates(row.quota) },
  ];
  const mayManage = $derived(session.current?.sees_all);

  async function remove(name: string, form: Form) {
    await change("DELETE", itemUrl("accounts", name, { account: undefined, force: form.data.has("force") }));
    if (route.params.account === name) setParams({ account: undefined });
  }
</script>

<Heading title="Accounts" about="Separate namespaces, which AMQP calls virtual hosts. The system account manages them.">
  {#if mayManage}<EditAccount />{/if}
</Heading>
<List path="accounts" icon="account" {columns} key={(row) => row.name} hint="Create an account for each tenant.">
  {#snippet actions(account)}
    {#if mayManage && !account.read_only}
      <EditAccount {account} />
      <Delete noun="account" name={account.name} loses="roles and quotas" send={(form) => remove(account.name, form)}>
        <label class="row">
          <input type="checkbox" name="force" />
          Also delete its users and all its messages
        </label>
      </Delete>
    {/if}
  {/snippet}
</List>
