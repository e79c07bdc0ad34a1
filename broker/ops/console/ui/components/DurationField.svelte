<!-- @component A number of seconds or milliseconds, which can also be typed with a unit. Its value is always the number. -->
<script lang="ts">
  import { DURATION, inUnit } from "../lib/form";
  import { duration } from "../lib/format";
  import Field from "./Field.svelte";

  interface Props {
    label: string;
    name: string;
    unit: "s" | "ms";
    value?: string;
    hint?: string;
    placeholder?: string;
  }
  let { label, name, unit, value = $bindable(), hint, placeholder }: Props = $props();
  let typed = $state("");
  const seconds = $derived(Number(value) / (unit === "ms" ? 1000 : 1));

  function type(text = "") {
    typed = text;
    value = inUnit(text, unit);
  }
</script>

<Field
  name=""
  {label}
  {placeholder}
  hint={hint ?? (seconds >= 60 ? duration(seconds) : "Or a unit: 90m, 7d")}
  pattern="-1|[0-9]+(\.[0-9]+)?|{DURATION}"
  title="A number, or a duration such as 500ms, 1h30m or 7d"
  bind:value={() => (inUnit(typed, unit) === value ? typed : value), type}
/>
<input type="hidden" {name} {value} />
