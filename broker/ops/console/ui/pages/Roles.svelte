<script lang="ts">
  import type { NamedRole } from "../api/identity";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import EditRole from "../identity/EditRole.svelte";
  import { rates, source, summary } from "../identity/values";
  import { type Column, link } from "../lib/cells";

  const columns: Column<NamedRole>[] = [
    { label: "Name", sort: "name", cell: ({ name, account }) => link("role", name, { name, in: account }) },
    { label: "Source", cell: (row) => source(row.source) },
    { label: "Account", cell: (row) => row.account ?? "All" },
    { label: "Admin role", cell: (row) => row.admin_role },
    { label: "Permissions", cell: summary },
    { label: "Quota", cell: (row) => rates(row.quota) },
  ];
</script>

<Heading title="Roles" about="Named permissions for managed users and for the users of identity providers.">
  <EditRole />
</Heading>
<List
  path="roles"
  icon="key"
  {columns}
  key={(row) => JSON.stringify([row.account, row.name])}
  hint="Create a role to give several users the same permissions."
/>
