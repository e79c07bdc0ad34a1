<script lang="ts">
  import Action from "../actions/Action.svelte";
  import { api, post } from "../api/client";
  import type { Consumer } from "../api/objects";
  import Field from "../components/Field.svelte";
  import Notice from "../components/Notice.svelte";
  import type { Form } from "../lib/form";
  import { plural, time, zone } from "../lib/format";
  import Editing from "./Editing.svelte";

  const { consumer }: { consumer: Consumer } = $props();
  const { stream, name } = $derived(consumer);
  let end = $state("");

  const inAnHour = () =>
    time(Date.now() + 3_600_000)
      .slice(0, 16)
      .replace(" ", "T");

  async function pause(form: Form) {
    await post(api("consumer/pause", { stream, name, until: form.time("until") }));
    return `Paused consumer ${name}`;
  }

  async function resume() {
    await post(api("consumer/resume", { stream, name }));
    return `Resumed consumer ${name}`;
  }
</script>

<Editing>
  {#if consumer.paused}
    <Action label="Resume" title="Resume consumer {name}?" icon="play" variant="primary" run={resume}>
      <p class="muted">Deliveries start again at once, with {plural(consumer.lag, "message")} waiting.</p>
    </Action>
  {:else}
    <Action label="Pause" title="Pause consumer {name}" icon="pause" run={pause} onopen={() => (end = "")}>
      <p class="muted">
        Its clients stay connected, but get no messages. The stream's limits still apply to those that wait.
      </p>
      <div class="fields">
        <Field name="end" label="Until" options={{ "": "It is resumed", time: "A time" }} bind:value={end} />
        {#if end}<Field
            name="until"
            label="Time ({zone()})"
            type="datetime-local"
            max="2200-01-01T00:00"
            value={inAnHour()}
            required
          />{/if}
      </div>
      {#if !consumer.durable}<Notice>
          This consumer is ephemeral. It is deleted if its clients leave, even while paused.
        </Notice>{/if}
    </Action>
  {/if}
</Editing>
