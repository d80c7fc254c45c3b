// SPDX-License-Identifier: Apache-2.0
// A watcher, a lock holder and a lock waiter with `etcd3`. ../README.md has the lines that it reads and prints.
'use strict';
const readline = require('node:readline');
const { Etcd3 } = require('etcd3');

const TTL_S = 45;
const CAMPAIGN_PAUSE_MS = 5000;

const client = new Etcd3({ hosts: process.argv[2].split(','), auth: { username: 'app', password: 'secret' } });
// The library's `lock` cannot wait, and does not report a loss. Its election does both.
const election = client.election(process.argv[3], TTL_S);
const ended = (role) => (error) => console.log(role, 'ended', error.message);

function watch() {
  const watcher = client.watch().key('sequence').startRevision('1').watcher();
  watcher.on('put', (kv) => console.log('watcher saw', kv.value.toString()));
  watcher.on('disconnected', (error) => console.error('the watcher is disconnected:', error.message));
  watcher.on('error', ended('watcher'));
}

function hold() {
  const campaign = election.campaign('holder');
  campaign.on('elected', () => console.log('holder acquired'));
  campaign.on('error', ended('holder'));
  return campaign;
}

function wait() {
  const campaign = election.campaign('waiter');
  campaign.on('elected', () => console.log('waiter acquired'));
  // The library's documentation tells a candidate to begin a new campaign after an error.
  campaign.on('error', (error) => {
    console.error('the campaign failed:', error.message);
    setTimeout(wait, CAMPAIGN_PAUSE_MS);
  });
}

watch();
const holder = hold();
const orders = readline.createInterface({ input: process.stdin });
orders.on('line', (order) => {
  if (order === 'wait') wait();
  if (order === 'release') holder.resign().then(() => console.log('holder released'), ended('holder'));
});
orders.on('close', () => process.exit(0));
