// Uses all that the package etcd3 offers, one feature a check. ../table.py says how it is called and what it
// prints.

'use strict';

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { Etcd3 } = require('etcd3');

// For what must happen at some time. A busy machine needs long.
const PATIENCE = 60_000;

const plain = (name, value) =>
  value?.type === 'Buffer' ? Buffer.from(value.data).toString('latin1') : value;

/** Prints what every server must answer alike. */
function saw(step, answer) {
  console.log(`saw ${step}: ${JSON.stringify(answer, plain)}`);
}

/** Prints the error that this must end with. */
async function refused(step, run) {
  const error = await Promise.resolve()
    .then(run)
    .then(
      () => assert.fail(`${step} was accepted`),
      error => error,
    );
  if (error instanceof assert.AssertionError) throw error;
  saw(step, `${error.constructor.name}: ${error.message}`);
}

async function check(name, run) {
  let timer;
  const late = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error(`no end after ${PATIENCE} ms`)), PATIENCE);
  });
  try {
    await Promise.race([run(), late]);
    console.log(`ok ${name}`);
  } catch (error) {
    console.log(`FAILED ${name}: ${error.message.replaceAll('\n', ' ')}`);
    process.exitCode = 1;
  }
  clearTimeout(timer);
}

async function keys(client) {
  saw('put', await client.put('kv/a').value('1').exec());
  saw('put with the previous pair', await client.put('kv/a').value('2').getPrevious());
  saw('touch', await client.put('kv/a').touch());
  assert.equal(await client.get('kv/a').string(), '2');
  assert.equal(await client.get('kv/a').number(), 2);
  assert.equal(await client.get('kv/none'), null);
  assert.equal(await client.get('kv/none').exists(), false);
  saw('get', await client.get('kv/a').exec());
  saw('an old revision', await client.get('kv/a').revision(2).exec());
  await refused('a future revision', () => client.get('kv/a').revision(1_000_000).exec());
  await refused('no key', () => client.put('').value('1').exec());
  await refused('an unknown lease', () => client.put('kv/a').value('1').lease(77).exec());
  saw('compact', await client.kv.compact({ revision: '3', physical: true }));
  await refused('compact again', () => client.kv.compact({ revision: '3' }));
  saw('delete', await client.delete().key('kv/a').getPrevious());
  saw('delete a prefix', await client.delete().prefix('kv/').exec());
}

async function ranges(client) {
  for (let n = 0; n < 5; n += 1) {
    await client.put(`r/${n}`).value(9 - n);
  }
  const all = () => client.getAll().prefix('r/');
  saw('strings', await all().strings());
  saw('keys', await all().keys());
  saw('count', await all().count());
  saw('limit', await all().limit(2).exec());
  saw('range', await client.getAll().inRange({ start: 'r/1', end: 'r/3' }).exec());
  saw('serializable', await all().serializable(true).exec());
  for (const target of ['Key', 'Version', 'Create', 'Mod', 'Value']) {
    for (const order of ['Ascend', 'Descend']) {
      saw(`${order} by ${target}`, await all().sort(target, order).exec());
    }
  }
  const middle = (await client.get('r/2').exec()).kvs[0].mod_revision;
  saw('least modification', await all().minModRevision(middle).exec());
  saw('greatest modification', await all().maxModRevision(middle).exec());
  saw('least creation', await all().minCreateRevision(middle).exec());
  saw('greatest creation', await all().maxCreateRevision(middle).exec());
}

async function transactions(client) {
  await client.put('t/a').value('1');
  for (const [column, comparator, value] of [
    ['Value', '==', '1'],
    ['Value', '>', '1'],
    ['Version', '<', 2],
    ['Create', '!=', 0],
    ['Mod', '==', 1],
    ['Lease', '==', 0],
  ]) {
    const answer = await client
      .if('t/a', column, comparator, value)
      .and('t/none', 'Version', '==', 0)
      .then(client.put('t/b').value('2'), client.get('t/a'))
      .else(client.delete().key('t/b'))
      .commit();
    saw(`${column} ${comparator} ${value}`, answer);
  }
}

async function watches(client) {
  const { header } = await client.put('w/a').value('1').exec();
  await client.delete().key('w/a');
  const watcher = await client.watch().prefix('w/').startRevision(header.revision).withPreviousKV().create();
  const seen = [];
  const done = new Promise(resolve => {
    watcher.on('data', answer => {
      seen.push(...answer.events);
      if (seen.length === 3) resolve();
    });
  });
  await client.put('w/b').value('2');
  await done;
  saw('events', seen);
  await watcher.cancel();
  const deletes = await client.watch().key('w/b').only('delete').create();
  const deleted = once(deletes, 'delete');
  await client.put('w/b').value('3');
  await client.delete().key('w/b');
  saw('only deletes', (await deleted)[0]);
  await deletes.cancel();
}

async function leases(client) {
  const lease = client.lease(100);
  const id = await lease.grant();
  await lease.put('l/a').value('1');
  assert.equal((await lease.keepaliveOnce()).TTL, '100');
  const left = await client.leaseClient.leaseTimeToLive({ ID: id, keys: true });
  saw('keys of a lease', left.keys);
  assert.ok(Number(left.TTL) > 90 && left.grantedTTL === '100');
  saw('leases', await client.leaseClient.leaseLeases());
  await lease.revoke();
  assert.equal(await client.get('l/a'), null);
  await refused('revoke again', () => client.leaseClient.leaseRevoke({ ID: id }));
  // This one is never kept alive, and the package says that it is lost.
  const lost = client.lease(1, { autoKeepAlive: false });
  await lost.put('l/b').value('1');
  const gone = await client.watch().key('l/b').only('delete').create();
  await once(gone, 'delete');
  await gone.cancel();
}

async function locks(client) {
  const lock = client.lock('one').ttl(30);
  await lock.acquire();
  await refused('a lock that is held', () => client.lock('one').acquire());
  await lock.release();
  assert.equal(await client.lock('one').do(() => 'done'), 'done');
}

async function elections(client) {
  const election = client.election('one', 30);
  const first = election.campaign('first');
  await first.wait();
  assert.equal(await election.leader(), 'first');
  const observer = await election.observe();
  const second = election.campaign('second');
  const changed = new Promise(resolve => {
    observer.on('change', leader => leader === 'second' && resolve());
  });
  await first.proclaim('still first');
  assert.equal(await election.leader(), 'still first');
  await first.resign();
  await second.wait();
  await changed;
  await observer.cancel();
  await second.resign();
}

async function memory(client) {
  const add = () =>
    client.stm({ retries: 100 }).transact(async tx => {
      await tx.put('stm').value(((await tx.get('stm').number()) ?? 0) + 1);
    });
  await Promise.all(Array.from({ length: 10 }, add));
  assert.equal(await client.get('stm').number(), 10);
}

async function namespaces(client) {
  const inside = client.namespace('space/');
  const watcher = await inside.watch().prefix('').create();
  const seen = once(watcher, 'put');
  await inside.put('a').value('1');
  saw('event', (await seen)[0]);
  await watcher.cancel();
  saw('all inside', await inside.getAll().strings());
  saw('delete inside', await inside.delete().all().exec());
}

async function members(client) {
  const { members: listed } = await client.cluster.memberList({});
  saw('members', listed.map(member => member.name).sort());
  const { member } = await client.cluster.memberAdd({ peerURLs: ['http://127.0.0.1:1'], isLearner: true });
  saw('add', member);
  await refused('promote', () => client.cluster.memberPromote({ ID: member.ID }));
  await client.cluster.memberUpdate({ ID: member.ID, peerURLs: ['http://127.0.0.1:2'] });
  await client.cluster.memberRemove({ ID: member.ID });
  await refused('remove again', () => client.cluster.memberRemove({ ID: member.ID }));
}

async function maintenance(client) {
  const status = await client.maintenance.status();
  saw('status', [status.version, Object.keys(status).sort()]);
  saw('alarms', await client.maintenance.alarm({ action: 'Get' }));
  await client.maintenance.hash();
  saw('defragment', await client.maintenance.defragment());
}

async function snapshots(client) {
  const stream = await client.maintenance.snapshot();
  let size = 0;
  stream.on('data', part => {
    size += part.blob.length;
  });
  await once(stream, 'end');
  // Pages of the file, and a checksum behind them.
  assert.equal(size % 512, 32);
}

async function users(client, hosts) {
  const role = await client.role('jobs').create();
  await refused('create it again', () => client.role('jobs').create());
  await role.grant({ permission: 'Readwrite', range: client.range({ prefix: 'jobs/' }) });
  saw('permissions', await role.permissions());
  const alice = await client.user('alice').create('alice');
  await alice.addRole('jobs');
  saw('roles', (await alice.roles()).map(one => one.name));
  const root = await client.user('root').create('root');
  await root.addRole('root');
  saw('users', (await client.getUsers()).map(one => one.name));
  saw('all roles', (await client.getRoles()).map(one => one.name));
  await client.auth.authEnable();
  await refused('nobody', () => client.get('jobs/a').exec());
  const connect = (username, password) => new Etcd3({ hosts, auth: { username, password } });
  const wrong = connect('alice', 'wrong');
  await refused('a wrong password', () => wrong.get('jobs/a').exec());
  wrong.close();
  const mine = connect('alice', 'alice');
  await mine.put('jobs/a').value('1');
  await refused('a key of others', () => mine.put('other').value('1').exec());
  mine.close();
  const operator = connect('root', 'root');
  await operator.auth.authDisable();
  operator.close();
}

async function main() {
  const hosts = process.argv.slice(2);
  const client = new Etcd3({ hosts });
  await check('kv', () => keys(client));
  await check('ranges', () => ranges(client));
  await check('txn', () => transactions(client));
  await check('watch', () => watches(client));
  await check('lease', () => leases(client));
  await check('lock', () => locks(client));
  await check('election', () => elections(client));
  await check('stm', () => memory(client));
  await check('namespace', () => namespaces(client));
  await check('members', () => members(client));
  await check('maintenance', () => maintenance(client));
  await check('snapshot', () => snapshots(client));
  await check('auth', () => users(client, hosts));
  client.close();
  // What a failed check has left behind must not keep the process alive.
  process.exit();
}

main();
