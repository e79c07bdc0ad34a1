<script lang="ts">
  import Action from "../actions/Action.svelte";
  import { api, post, remove } from "../api/client";
  import type { Binding } from "../api/objects";
  import Facts from "../components/Facts.svelte";
  import Field from "../components/Field.svelte";
  import List from "../components/List.svelte";
  import Pairs from "../components/Pairs.svelte";
  import { badge, code, link, settings, type Column } from "../lib/cells";
  import type { Form } from "../lib/form";

  const { exchange, queue }: { exchange?: string; queue?: string } = $props();

  const columns: Column<Binding>[] = [
    { label: "Exchange", sort: "source", cell: (row) => link("exchange", row.source) },
    { label: "Routing key", cell: (row) => code(row.routing_key) },
    {
      label: "Destination",
      sort: "destination",
      cell: (row) => [
        link(row.destination_type, row.destination),
        badge(row.destination_type),
        row.suspended && badge("suspended", "warning"),
      ],
    },
    { label: "Arguments", cell: (row) => settings(row.arguments) },
  ];

  async function bind(form: Form) {
    await post(api("bindings"), {
      source: form.text("source"),
      destination: form.text("destination"),
      destination_type: form.text("type"),
      routing_key: form.text("key"),
      arguments: form.arguments("arguments"),
    });
    return "Created the binding";
  }

  async function unbind(id: string) {
    await remove(api("binding", { id }));
    return "Removed the binding";
  }
</script>

<List
  path="bindings"
  icon="exchange"
  columns={columns.slice(exchange ? 1 : 0)}
  key={(row) => row.id}
  filter={{ source: exchange, destination: queue, destination_type: queue && "queue" }}
  hint="A binding routes matching messages from an exchange to a queue or another exchange."
>
  {#snippet tools()}
    <Action label="Add binding" icon="plus" needs="administrator" right="topology" run={bind}>
      <div class="fields">
        <Field name="source" label="Exchange" value={exchange} required /><Field name="key" label="Routing key" />
      </div>
      <div class="fields">
        <Field name="type" label="Destination type" options={["queue", "exchange"]} /><Field
          name="destination"
          label="Destination"
          value={queue}
          required
        />
      </div>
      <Pairs name="arguments" noun="argument" suggestions={["x-match"]} />
    </Action>
  {/snippet}
  {#snippet actions(row)}
    <Action
      label="Unbind"
      title="Remove this binding?"
      variant="danger"
      needs="administrator"
      right="topology"
      run={() => unbind(row.id)}
    >
      <Facts
        padded={false}
        facts={{ Exchange: row.source, "Routing key": code(row.routing_key), Destination: row.destination }}
      />
    </Action>
  {/snippet}
</List>
