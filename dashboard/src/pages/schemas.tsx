// The subjects of the schema registry, and their versions.
import { useState } from "preact/hooks";
import { path } from "../api";
import { readBody } from "../body";
import { Choice } from "../parts/field";
import { Page, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { to } from "../router";
import type { SchemaVersion } from "../types";
import { useData } from "../use";

const FORMATS: Record<string, string> = { AVRO: "Avro", JSON: "JSON Schema", PROTOBUF: "Protobuf" };
const format = ({ schemaType = "AVRO" }: SchemaVersion): string => FORMATS[schemaType] ?? schemaType;

const columns: Column<SchemaVersion>[] = [
  { name: "Subject", show: ({ subject }) => <a href={to("schemas", subject)}>{subject}</a> },
  { name: "Format", show: format },
  { name: "Version", number: true, show: (each) => each.version },
  { name: "Id", number: true, wide: true, show: (each) => each.id },
];

export function SchemasPage() {
  const { data, failure } = useData<SchemaVersion[]>("confluent/schemas?latestOnly=true", 10);
  const none = (
    <>
      There is no schema yet. Add one with <code>oms schema register</code>, or give a Confluent client this server's address as its registry.
    </>
  );
  return (
    <Page title="Schemas">
      <div class="card">{data ? <Table caption="Subjects" columns={columns} rows={data} id={(each) => each.subject} empty={none} /> : <Waiting failure={failure} />}</div>
    </Page>
  );
}

export function SubjectPage({ name }: { name: string }) {
  const [version, setVersion] = useState("latest");
  const base = path("confluent", "subjects", name, "versions");
  const versions = useData<number[]>(base).data ?? [];
  const config = useData<{ compatibilityLevel: string }>(`${path("confluent", "config", name)}?defaultToGlobal=true`).data;
  const { data, failure } = useData<SchemaVersion>(`${base}/${version}`);
  const options = ["latest", ...versions.map(String).reverse()].map((each): [string, string] => [each, each]);
  const choice = <div><Choice label="Version" value={version} set={setVersion} options={options} /></div>;
  return (
    <Page title={name} above={<a href={to("schemas")}>Schemas</a>} aside={choice}>
      {data ? (
        <div class="card">
          <p>
            Version {data.version} · id {data.id} · {format(data)}
            {config && ` · compatibility ${config.compatibilityLevel}`}
          </p>
          <pre class="body" tabIndex={0} role="region" aria-label="Definition">
            {readBody({ text: data.schema }).text}
          </pre>
        </div>
      ) : (
        <Waiting failure={failure} />
      )}
    </Page>
  );
}
