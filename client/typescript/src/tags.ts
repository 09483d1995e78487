// Queries by tags and types.

import type { EventJson } from "./events.js";

export interface TagPageJson {
  events: EventJson[];
  start_offset: number;
  next_offset: number;
  more: boolean;
  log_start_offset: number;
  token: string;
}
