import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.shade.com.google.protobuf.ByteString;
import org.tikv.txn.TwoPhaseCommitter;

/** Writes through client-java, as tests/bench/zones_clients.py describes. */
public final class Writer {
  private static final int RETRY_MS = 10_000;
  private static final int LOCK_MS = 20_000;
  private static final ByteString VALUE = Connection.text("value");

  private Writer() {}

  private interface Client {
    void write(ByteString key) throws Exception;
  }

  public static void main(String[] args) throws InterruptedException {
    Client client = connect(args[0]);
    for (int number = 0; ; number++) {
      try {
        client.write(Connection.key(Integer.toString(number)));
        System.out.println("written");
      } catch (Exception failure) {
        System.err.println(failure);
      }
      Thread.sleep(100);
    }
  }

  // These are the settings of examples/java/Example.java.
  private static void configure(TiConfiguration settings) {
    settings.setTimeout(2_000);
    settings.setWarmUpEnable(false);
  }

  private static Client connect(String kind) {
    if (kind.equals("raw")) {
      var client = Connection.raw(Writer::configure).createRawClient();
      return key -> client.put(key, VALUE);
    }
    var session = Connection.transactional(Writer::configure);
    return key -> commit(session, key.toByteArray());
  }

  @SuppressWarnings("try")
  private static void commit(TiSession session, byte[] key) throws Exception {
    try (var committer = new TwoPhaseCommitter(session, session.getTimestamp().getVersion(), LOCK_MS)) {
      committer.prewritePrimaryKey(Connection.backOff(RETRY_MS), key, VALUE.toByteArray());
      committer.commitPrimaryKey(Connection.backOff(RETRY_MS), key, session.getTimestamp().getVersion());
    }
  }
}
