<!-- @component The members of a Kafka group, those with the largest lag first. -->
<script lang="ts">
  import type { Group } from "../api/objects";
  import Card from "../components/Card.svelte";
  import Table from "../components/Table.svelte";
  import { badge, code, type Column, lag } from "../lib/cells";
  import { ranges } from "../lib/format";
  import { isShareGroup, memberLink } from "./states";

  const { group }: { group: Group } = $props();

  const rows = $derived.by(() => {
    const lags: Record<string, number | null> = Object.fromEntries(group.member_list.map(({ id }) => [id, 0]));
    for (const { owner, lag } of group.partitions) {
      if (owner === null) continue;
      const sum = lags[owner] ?? null;
      lags[owner] = sum === null || lag === null ? null : sum + lag;
    }
    return group.member_list
      .map((member) => ({ ...member, lag: lags[member.id] ?? null }))
      .sort((one, other) => (other.lag ?? 0) - (one.lag ?? 0));
  });

  const columns: Column<(typeof rows)[number]>[] = [
    {
      label: "Client ID",
      cell: (row) => [memberLink(row), row.instance_id && { ...badge(row.instance_id), title: "Instance ID" }],
    },
    { label: "Host", cell: (row) => code(row.host) },
    { label: "Member ID", cell: (row) => code(row.id) },
    { label: "Partitions", cell: (row) => row.assignments.map((item) => `${item.topic}: ${ranges(item.partitions)}`) },
  ];
  const lagColumn: Column<(typeof rows)[number]> = { label: "Lag", numeric: true, cell: (row) => lag(row.lag) };
</script>

<Card title="Members">
  <Table {rows} columns={isShareGroup(group) ? columns : [...columns, lagColumn]} key={(row) => row.id} />
</Card>
