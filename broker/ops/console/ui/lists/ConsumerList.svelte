<script lang="ts">
  import type { Consumer } from "../api/objects";
  import List from "../components/List.svelte";
  import { code, lag, link, type Column } from "../lib/cells";
  import { consumerState } from "./states";

  const { stream }: { stream?: string } = $props();

  const columns: Column<Consumer>[] = [
    { label: "Consumer", sort: "name", cell: ({ stream, name }) => link("consumer", name, { stream, name }) },
    { label: "Stream", cell: (row) => link("stream", row.stream) },
    { label: "State", cell: consumerState },
    { label: "Filters", cell: (row) => row.filters.map(code) },
    { label: "Delivered", rate: (row) => row.delivered },
    { label: "Unacknowledged", sort: "unacknowledged", numeric: true, cell: (row) => row.unacknowledged },
    { label: "Lag", sort: "lag", numeric: true, cell: (row) => lag(row.lag) },
  ];
</script>

<List
  path="consumers"
  icon="consumer"
  {columns}
  key={(row) => `${row.stream} ${row.name}`}
  filter={{ stream }}
  hint="JetStream clients create consumers to read a stream."
/>
