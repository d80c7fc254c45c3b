// SPDX-License-Identifier: Apache-2.0
// Does the steps of ../README.md with grpc-js, through the plain gRPC services of `etcd3`.
// @ts-check
'use strict';
const assert = require('node:assert/strict');
const { readFileSync } = require('node:fs');
const { Etcd3 } = require('etcd3');

const [KEYS, RENEWALS, TTL] = [40, 3, 600];
const ALL = { key: Buffer.from('k/'), range_end: Buffer.from('k0') };

/** @typedef {{ key: Buffer, value: Buffer }} Pair */

/** @type {(i: number) => Pair} */
function pair(i) {
  const key = `k/${100 + i}`;
  return { key: Buffer.from(key), value: Buffer.from(key.repeat(1 + (i % 2) * 200_000)) };
}

/** @type {(got: Pair, i: number) => void} */
function checkPair(got, i) {
  const { key, value } = pair(i);
  assert.ok(got.key.equals(key) && got.value.equals(value), `wrong ${key}`);
}

/** @type {(client: Etcd3, i: number) => Promise<void>} */
async function put(client, i) {
  assert.equal((await client.kv.put(pair(i))).header.revision, String(i + 2));
}

/** @type {(client: Etcd3) => Promise<void>} */
async function watch(client) {
  const stream = await client.watchClient.watch();
  stream.write({ create_request: { ...ALL, start_revision: 2 } });
  let seen = 0;
  await new Promise((resolve, reject) => {
    stream.on('error', reject).on('data', ({ events }) => {
      for (const event of events) {
        checkPair(event.kv, seen++);
        if (seen === KEYS) put(client, KEYS).catch(reject);
        if (seen > KEYS) resolve(seen);
      }
    });
  });
  stream.cancel();
}

/** @type {(client: Etcd3) => Promise<void>} */
async function renew(client) {
  const { ID } = await client.leaseClient.leaseGrant({ TTL });
  const stream = await client.leaseClient.leaseKeepAlive();
  for (let i = 0; i < RENEWALS; i++) {
    stream.write({ ID });
    const answer = await new Promise((resolve, reject) => stream.on('error', reject).on('data', resolve));
    assert.equal(answer.TTL, String(TTL));
  }
  stream.end();
}

/** @type {(urls: string, authority: string) => Promise<void>} */
async function main(urls, authority) {
  const client = new Etcd3({
    // TLS in Node wants a name for the server, not an address.
    hosts: urls.includes(',') ? `ipv4:${urls.replaceAll('http://', '')}` : urls.replace('127.0.0.1', 'localhost'),
    credentials: urls.startsWith('https:') ? { rootCertificate: readFileSync(authority) } : undefined,
    grpcOptions: { 'grpc.max_receive_message_length': -1 },
  });
  for (let i = 0; i < KEYS; i++) await put(client, i);
  console.log('ok puts');
  const { kvs } = await client.kv.range(ALL);
  assert.equal(kvs.length, KEYS);
  kvs.forEach(checkPair);
  console.log('ok lists');
  await watch(client);
  console.log('ok watches');
  await renew(client);
  console.log('ok leases');
  client.close();
}

main(process.argv[2], process.argv[3]);
