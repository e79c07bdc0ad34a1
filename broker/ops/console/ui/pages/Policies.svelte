<script lang="ts">
  import type { Policy } from "../api/objects";
  import Heading from "../components/Heading.svelte";
  import List from "../components/List.svelte";
  import EditPolicy from "../editing/EditPolicy.svelte";
  import { POLICY_TARGETS } from "../editing/policies";
  import { code, link, settings, type Column } from "../lib/cells";

  const columns: Column<Policy>[] = [
    { label: "Name", sort: "name", cell: (row) => link("policy", row.name) },
    { label: "Pattern", cell: (row) => code(row.pattern) || "Every name" },
    { label: "Applies to", cell: (row) => POLICY_TARGETS[row.apply_to] },
    { label: "Definition", cell: (row) => settings(row.definition) },
    { label: "Priority", numeric: true, cell: (row) => row.priority },
    { label: "Queues", numeric: true, cell: (row) => row.queues },
  ];
</script>

<Heading title="Policies" about="Limits and dead-lettering for queues, selected by name."><EditPolicy /></Heading>
<List
  path="policies"
  icon="policy"
  {columns}
  key={(row) => row.name}
  hint="A policy changes the arguments of new and existing queues, without a change to their clients."
/>
