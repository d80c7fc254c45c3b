// SPDX-License-Identifier: Apache-2.0

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.common.exception.ErrorCode;
import io.etcd.jetcd.common.exception.EtcdException;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.WatchOption;
import io.grpc.stub.StreamObserver;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;

/** A watcher, a lock holder and a lock waiter with jetcd. ../README.md has the lines that it reads and prints. */
public class Restarts {
  static final int TTL_S = 45;
  /** A waiting lock is one call, and each restart uses up a retry. The library's default is 2. */
  static final int RETRIES_MAX = 20;

  public static void main(String[] args) {
    var endpoints = Arrays.stream(args[0].split(",")).map(address -> "http://" + address).toArray(String[]::new);
    var client = Client.builder().endpoints(endpoints).user(bytes("app")).password(bytes("secret"))
        .retryMaxAttempts(RETRIES_MAX).build();
    var lock = bytes("election/" + args[1]);
    var release = new CompletableFuture<Void>();
    watch(client);
    acquire(client, lock, "holder")
        .thenCompose(key -> release.thenCompose(ordered -> client.getLockClient().unlock(key)))
        .thenRun(() -> System.out.println("holder released"))
        .exceptionally(error -> ended("holder", error));
    for (var orders = new Scanner(System.in); orders.hasNextLine(); ) {
      var order = orders.nextLine();
      if (order.equals("wait")) acquire(client, lock, "waiter").exceptionally(error -> ended("waiter", error));
      if (order.equals("release")) release.complete(null);
    }
    System.exit(0);
  }

  /** The library also reports the errors after which it resumes. It completes a watch that it gives up. */
  static void watch(Client client) {
    var lastError = new AtomicReference<Throwable>();
    client.getWatchClient().watch(
        bytes("sequence"),
        WatchOption.builder().withRevision(1).build(),
        response -> response.getEvents().forEach(e -> System.out.println("watcher saw " + e.getKeyValue().getValue())),
        error -> {
          System.err.println("the watch failed: " + error);
          lastError.set(error);
        },
        () -> ended("watcher", lastError.get()));
  }

  /** Returns the key that owns the lock. */
  static CompletableFuture<ByteSequence> acquire(Client client, ByteSequence lock, String role) {
    return client.getLeaseClient().grant(TTL_S).thenCompose(lease -> {
      client.getLeaseClient().keepAlive(lease.getID(), new Renewals(role));
      return client.getLockClient().lock(lock, lease.getID());
    }).thenApply(response -> {
      System.out.println(role + " acquired");
      return response.getKey();
    });
  }

  /** The library goes on after each error, unless the lease is gone. */
  record Renewals(String role) implements StreamObserver<LeaseKeepAliveResponse> {
    public void onNext(LeaseKeepAliveResponse response) {}

    public void onError(Throwable error) {
      System.err.println("a renewal failed: " + error);
      if (error instanceof EtcdException e && e.getErrorCode() == ErrorCode.NOT_FOUND) ended(role, error);
    }

    public void onCompleted() {
      ended(role, "no renewal within the lease's time");
    }
  }

  static <T> T ended(String role, Object reason) {
    System.out.println(role + " ended " + reason);
    return null;
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
  }
}
