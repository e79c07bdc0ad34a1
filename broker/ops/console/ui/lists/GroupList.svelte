<script lang="ts">
  import type { Group } from "../api/objects";
  import List from "../components/List.svelte";
  import { badge, lag, link, type Column } from "../lib/cells";
  import { consumed, groupState, isShareGroup } from "./states";

  const { topic }: { topic?: string } = $props();

  const columns: Column<Group>[] = [
    {
      label: "Group",
      sort: "name",
      cell: (row) => [link("group", row.name), isShareGroup(row) && badge("Share group", "accent")],
    },
    { label: "State", cell: groupState },
    { label: "Topics", cell: (row) => row.topics.map((name) => link("topic", name)) },
    { label: "Members", numeric: true, cell: (row) => row.members },
    { label: "Consumed", rate: consumed },
    { label: "Lag", sort: "lag", numeric: true, cell: (row) => lag(row.lag) },
  ];
</script>

<List
  path="groups"
  icon="consumer"
  {columns}
  key={(row) => row.name}
  filter={{ topic }}
  hint="A group appears when a Kafka consumer joins it or commits an offset."
/>
