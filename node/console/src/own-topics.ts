// Recognises the topics that Quipu makes for itself, by their names.

export interface TopicList {
  topics: { name: string }[];
}

export const lettersOwners = (list: TopicList) => owners(list, ".dead-letters");

/** The names of the files of rules. */
export const ruleFiles = (list: TopicList) => owners(list, ".tasks");

export function ownTopics(list: TopicList): Set<string> {
  return new Set([
    ...["_audit", "_repairs"],
    ...lettersOwners(list).map((group) => `${group}.dead-letters`),
    ...ruleFiles(list).flatMap((file) => [`${file}.tasks`, `${file}.state`, `${file}.rejected`]),
  ]);
}

/** The file of rules whose runners, or one of whose rules, have this group. */
export function ruleFileOf(group: string, files: string[]): string | undefined {
  return files.find((file) => group === file || group.startsWith(`${file}.`));
}

function owners({ topics }: TopicList, suffix: string): string[] {
  return topics.flatMap(({ name }) => (name.endsWith(suffix) ? name.slice(0, -suffix.length) : []));
}
