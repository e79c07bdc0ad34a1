<script lang="ts">
  import type { User } from "../api/identity";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import Tabs from "../components/Tabs.svelte";
  import EditUser from "../identity/EditUser.svelte";
  import Revocations from "../identity/Revocations.svelte";
  import Routes from "../identity/Routes.svelte";
  import { source } from "../identity/values";
  import { badge, type Column, link } from "../lib/cells";

  const columns: Column<User>[] = [
    { label: "Name", sort: "name", cell: (row) => link("user", row.name) },
    { label: "Source", cell: (row) => source(row.source) },
    { label: "Accounts", cell: (row) => row.access.map(({ account }) => account) },
    { label: "Admin role", cell: (row) => row.admin_role },
    {
      label: "Access",
      cell: ({ access }) => [
        access.some((entry) => entry.full_access) && badge("full access", "warning"),
        access.flatMap(({ account, roles }) => roles.map((name) => link("role", name, { name, in: account }))),
        access.some((entry) => entry.permissions || entry.rabbitmq || entry.acls.length) && badge("own rules"),
      ],
    },
  ];
</script>

<Heading title="Users" about="One login for every protocol. Users of identity providers need no entry here.">
  <EditUser />
</Heading>
<Tabs tabs={["Users", "Routes", "Revoked tokens"]}>
  {#snippet panel(tab)}
    {#if tab === "Users"}
      <List
        path="users"
        icon="user"
        {columns}
        key={(row) => row.name}
        hint="Create a user to give a person or an application its own login."
      />
    {:else if tab === "Routes"}<Routes />
    {:else}<Revocations />{/if}
  {/snippet}
</Tabs>
