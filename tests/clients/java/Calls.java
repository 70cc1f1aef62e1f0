import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.TreeMap;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiConfiguration.ReplicaRead;
import org.tikv.common.TiSession;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;
import org.tikv.txn.TwoPhaseCommitter;

/** Runs the check that the argument names, on a healthy cluster. */
public final class Calls {
  // The defaults are as short as 100 ms, which a busy machine exceeds.
  private static final int TIMEOUT_MS = 60_000;

  private Calls() {}

  public static void main(String[] args) {
    try {
      switch (args[0]) {
        case "raw" -> rawCalls();
        case "followers" -> readsFromFollowers();
        case "forwarding" -> forwarding();
        default -> throw new IllegalArgumentException(args[0]);
      }
    } catch (Exception | AssertionError failure) {
      failure.printStackTrace();
      System.exit(1);
    }
    System.exit(0);
  }

  private static void setLongTimeouts(TiConfiguration settings) {
    settings.setTimeout(TIMEOUT_MS).setForwardTimeout(TIMEOUT_MS).setWarmUpTimeout(TIMEOUT_MS);
    settings.setGrpcHealthCheckTimeout(TIMEOUT_MS);
    settings.setRawKVReadTimeoutInMS(TIMEOUT_MS);
    settings.setRawKVWriteTimeoutInMS(TIMEOUT_MS);
    settings.setRawKVBatchReadTimeoutInMS(TIMEOUT_MS);
    settings.setRawKVBatchWriteTimeoutInMS(TIMEOUT_MS);
    settings.setRawKVScanTimeoutInMS(TIMEOUT_MS);
  }

  /** The session starts with the client's warm-up, which reads, writes and deletes the empty key. */
  private static void rawCalls() {
    RawKVClient raw = Connection.raw(Calls::setLongTimeouts).createRawClient();
    Connection.requireEqual(raw.get(ByteString.EMPTY), Optional.empty(), "the empty key after the warm-up");

    var rows = new TreeMap<ByteString, ByteString>(ByteString.unsignedLexicographicalComparator());
    for (int i = 0; i < 10; i++) {
      rows.put(Connection.key("raw/" + i), Connection.text(i));
    }
    raw.batchPut(rows);
    var keys = new ArrayList<>(rows.keySet());
    var scanned = raw.scanPrefix(Connection.key("raw/"));
    Connection.requireEqual(scanned.stream().map(row -> row.getKey()).toList(), keys, "the list of keys");
    Connection.requireEqual(scanned.stream().map(row -> row.getValue()).toList(), List.copyOf(rows.values()), "the list of values");
    Connection.requireEqual(raw.batchGet(keys).size(), 10, "the size of a batch");

    Connection.requireEqual(raw.putIfAbsent(keys.get(0), Connection.text("new")), Optional.of(Connection.text(0)), "the present value");
    raw.compareAndSet(keys.get(0), Optional.of(Connection.text(0)), Connection.text("new"));
    Connection.requireEqual(raw.get(keys.get(0)), Optional.of(Connection.text("new")), "the swapped value");

    raw.put(keys.get(9), Connection.text(9), 3600);
    long ttl = raw.getKeyTTL(keys.get(9)).orElseThrow();
    Connection.requireEqual(0 < ttl && ttl <= 3600, true, "0 < " + ttl + " <= 3600");

    raw.deleteRange(keys.get(1), keys.get(9));
    Connection.requireEqual(raw.scanPrefix(Connection.key("raw/")).size(), 2, "the number of remaining rows");
  }

  private static void readsFromFollowers() throws Exception {
    TiSession writer = Connection.transactional(Calls::setLongTimeouts);
    ByteString key = Connection.key("replica");
    for (var replicas : List.of(ReplicaRead.FOLLOWER, ReplicaRead.LEADER_AND_FOLLOWER)) {
      TiSession session = Connection.transactional(settings -> setLongTimeouts(settings.setReplicaRead(replicas)));
      var reader = session.createKVClient();
      for (int round = 0; round < 5; round++) {
        ByteString value = Connection.text(replicas + " " + round);
        var committer = new TwoPhaseCommitter(writer, writer.getTimestamp().getVersion());
        committer.prewritePrimaryKey(Connection.backOff(TIMEOUT_MS), key.toByteArray(), value.toByteArray());
        committer.commitPrimaryKey(Connection.backOff(TIMEOUT_MS), key.toByteArray(), writer.getTimestamp().getVersion());
        committer.close();
        long now = session.getTimestamp().getVersion();
        Connection.requireEqual(reader.get(key, now), value, "the value");
        var batch = reader.batchGet(Connection.backOff(TIMEOUT_MS), new ArrayList<>(List.of(key)), now);
        Connection.requireEqual(batch.get(0).getValue(), value, "the batch");
        Connection.requireEqual(reader.scan(key, key.concat(Connection.text("0")), now).get(0).getValue(), value, "the scan");
      }
    }
  }

  /** One session cannot reach the leader's store, so it has to send its requests through another store. */
  private static void forwarding() throws Exception {
    ByteString key = Connection.key("forwarded");
    TiSession direct = Connection.raw(Calls::setLongTimeouts);
    RawKVClient witness = direct.createRawClient();
    witness.put(key, Connection.text("direct"));
    String leader = direct.getRegionManager().getRegionStorePairByKey(key).second.getAddress();

    // A port that is bound and does not listen refuses connections.
    try (var closed = new Socket()) {
      closed.bind(new InetSocketAddress(InetAddress.getByName("127.0.0.1"), 0));
      URI unreachable = URI.create("http://127.0.0.1:" + closed.getLocalPort());
      RawKVClient raw = Connection.raw(settings -> {
        setLongTimeouts(settings);
        settings.setWarmUpEnable(false);
        settings.setHostMapping(uri -> uri.getAuthority().equals(leader) ? unreachable : uri);
      }).createRawClient();
      Connection.requireEqual(raw.get(key), Optional.of(Connection.text("direct")), "the forwarded read");
      raw.put(key, Connection.text("forwarded"));
    }
    Connection.requireEqual(witness.get(key), Optional.of(Connection.text("forwarded")), "the forwarded write");
  }
}
