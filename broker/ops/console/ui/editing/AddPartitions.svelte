<script lang="ts">
  import Action from "../actions/Action.svelte";
  import { api, write } from "../api/client";
  import type { Topic } from "../api/objects";
  import Field from "../components/Field.svelte";
  import Notice from "../components/Notice.svelte";
  import type { Form } from "../lib/form";
  import { plural } from "../lib/format";
  import Editing from "./Editing.svelte";

  const { topic }: { topic: Topic } = $props();

  async function run(form: Form) {
    const partitions = form.number("partitions") ?? 0;
    await write("PATCH", api("topic", { name: topic.name }), { partitions }, form.version);
    return `Topic ${topic.name} has ${plural(partitions, "partition")}`;
  }
</script>

<Editing>
  <Action label="Add partitions" needs="administrator" icon="plus" {run} version={topic.version}>
    <Field
      name="partitions"
      label="New total"
      hint="The topic has {plural(topic.partitions, 'partition')}."
      integer
      required
    />
    <Notice>
      Partitions cannot be removed again. Stored records stay where they are, but many keys move to another partition,
      so a key's new records may be read before its old ones.
    </Notice>
  </Action>
</Editing>
