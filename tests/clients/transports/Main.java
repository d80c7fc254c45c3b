// SPDX-License-Identifier: Apache-2.0

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.File;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.LinkedBlockingQueue;

/** Does the steps of ../README.md with jetcd. */
public class Main {
  static final int KEYS = 40, RENEWALS = 3, TTL = 600;

  public static void main(String[] args) throws Exception {
    var builder = Client.builder().endpoints(args[0].split(",")).maxInboundMessageSize(Integer.MAX_VALUE);
    if (args[0].startsWith("https:")) {
      builder.authority("localhost").sslContext(tls -> tls.trustManager(new File(args[1])));
    }
    // The threads of jetcd would keep the process alive.
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> fail(error));
    run(builder.build());
    System.exit(0);
  }

  static void run(Client client) throws Exception {
    for (int i = 0; i < KEYS; i++) put(client, i);
    System.out.println("ok puts");

    var list = client.getKVClient().get(bytes("k/"), GetOption.builder().isPrefix(true).build()).get().getKvs();
    check(list.size() == KEYS, "count");
    for (int i = 0; i < KEYS; i++) checkPair(i, list.get(i));
    System.out.println("ok lists");

    var events = new LinkedBlockingQueue<WatchEvent>();
    var history = WatchOption.builder().isPrefix(true).withRevision(2).build();
    var watch = client.getWatchClient().watch(bytes("k/"), history, a -> events.addAll(a.getEvents()), Main::fail);
    for (int i = 0; i < KEYS; i++) checkPair(i, events.take().getKeyValue());
    put(client, KEYS);
    checkPair(KEYS, events.take().getKeyValue());
    watch.close();
    System.out.println("ok watches");

    var leases = client.getLeaseClient();
    long lease = leases.grant(TTL).get().getID();
    for (int i = 0; i < RENEWALS; i++) check(leases.keepAliveOnce(lease).get().getTTL() == TTL, "TTL");
    System.out.println("ok leases");
  }

  static void put(Client client, int i) throws Exception {
    check(client.getKVClient().put(bytes(key(i)), value(i)).get().getHeader().getRevision() == i + 2, "revision");
  }

  static String key(int i) {
    return "k/" + (100 + i);
  }

  static ByteSequence value(int i) {
    return bytes(key(i).repeat(1 + i % 2 * 200_000));
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
  }

  static void checkPair(int i, KeyValue kv) {
    check(kv.getKey().equals(bytes(key(i))) && kv.getValue().equals(value(i)), key(i));
  }

  static void check(boolean holds, String what) {
    if (!holds) throw new AssertionError("wrong " + what);
  }

  static void fail(Throwable error) {
    error.printStackTrace();
    System.exit(1);
  }
}
