/** The status with which the broker refuses a guarded change that can delete messages. */
export const DATA_LOSS_STATUS = 428;

/** The query parameter that makes the broker refuse such a change. It is off once the user has confirmed the loss. */
export type Guard = Record<"refuse_data_loss", boolean>;

/** A refusal that waits for the user's confirmation. */
export interface DataLoss {
  message: string;
  /** The form's values. A confirmation applies only to these. */
  input: string;
  /** The name to type, unless the form always asks for it. */
  name?: string;
}
