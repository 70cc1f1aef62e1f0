import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.concurrent.atomic.AtomicInteger;
import org.tikv.common.BytePairWrapper;
import org.tikv.common.ByteWrapper;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.kvproto.Kvrpcpb.KvPair;
import org.tikv.raw.RawKVClient;
import org.tikv.shade.com.google.protobuf.ByteString;
import org.tikv.txn.KVClient;
import org.tikv.txn.TwoPhaseCommitter;

/**
 * Runs a bank and raw writes until stdin ends, and then checks the data. ../run describes the commands.
 *
 * <p>Accounts start at 0. Each transfer moves 1, and writes a receipt with the numbers of its two accounts.
 */
public final class Faults {
  private static final int ACCOUNTS = 10;
  private static final int RETRY_MS = 2_000;
  // The client never rolls back, so the locks of a failed transfer stay for this time.
  private static final int LOCK_MS = 2_000;

  private final TiSession session = Connection.transactional(Faults::setTimeouts);
  private final KVClient reader = session.createKVClient();
  private final RawKVClient raw = Connection.raw(Faults::setTimeouts).createRawClient();
  private final Random random = new Random();
  // Maps the key of a receipt to whether the transfer succeeded. If the commit of the primary throws, it has no entry.
  private final Map<ByteString, Boolean> committed = new HashMap<>();
  private final List<Integer> acknowledged = new ArrayList<>();
  private volatile boolean stopped;

  private interface Operation {
    void run(int number) throws Exception;
  }

  private final class Worker extends Thread {
    private final Operation operation;
    private final AtomicInteger successes = new AtomicInteger();

    Worker(String name, Operation operation) {
      super(name);
      this.operation = operation;
    }

    @Override
    public void run() {
      for (int number = 0; !stopped; number++) {
        try {
          Thread.sleep(50);
          operation.run(number);
          successes.incrementAndGet();
        } catch (Exception failure) {
          System.err.println(getName() + " " + number + ": " + failure);
        }
      }
    }
  }

  public static void main(String[] args) throws Exception {
    // A failed check is an AssertionError, which ends the program from any thread.
    Thread.setDefaultUncaughtExceptionHandler((thread, failure) -> {
      failure.printStackTrace();
      Runtime.getRuntime().halt(1);
    });
    new Faults().run();
    System.exit(0);
  }

  // The defaults are as short as 100 ms, which a busy machine exceeds.
  private static void setTimeouts(TiConfiguration settings) {
    settings.setTimeout(2_000).setForwardTimeout(2_000).setGrpcHealthCheckTimeout(2_000);
  }

  private void run() throws Exception {
    // The audit follows each transfer. Beside it, it would push the commit timestamp, which this client cannot handle.
    var workers = List.of(new Worker("raw", this::putAndGet), new Worker("bank", number -> {
      transfer(number);
      audit();
    }));
    workers.forEach(Thread::start);
    var commands = new BufferedReader(new InputStreamReader(System.in));
    for (String command; (command = commands.readLine()) != null; System.out.println("done")) {
      Connection.requireEqual(command, "succeed", "the command");
      for (var worker : workers) {
        // The first of them may have started before the command.
        for (int target = worker.successes.get() + 3; worker.successes.get() < target; ) {
          Thread.sleep(10);
        }
      }
    }
    stopped = true;
    for (var worker : workers) {
      worker.join();
    }
    verifyBank();
    verifyRaw();
  }

  private static ByteString rawKey(int number) {
    return Connection.key("raw/" + number % 10 + "/" + number);
  }

  private void putAndGet(int number) {
    raw.put(rawKey(number), Connection.text(number));
    acknowledged.add(number);
    Connection.requireEqual(raw.get(rawKey(number)), Optional.of(Connection.text(number)), "a raw value after its write");
  }

  private void verifyRaw() {
    var found = new HashMap<ByteString, ByteString>();
    raw.scanPrefix(Connection.key("raw/")).forEach(row -> found.put(row.getKey(), row.getValue()));
    for (int number : acknowledged) {
      Connection.requireEqual(found.getOrDefault(rawKey(number), ByteString.EMPTY), Connection.text(number), "raw value " + number);
    }
  }

  private static ByteString account(Object number) {
    return Connection.key("account/" + number);
  }

  private static int amount(ByteString value) {
    return value.isEmpty() ? 0 : Integer.parseInt(value.toStringUtf8());
  }

  private long now() {
    return session.getTimestamp().getVersion();
  }

  private List<KvPair> scan(String name, long timestamp) {
    return reader.scan(Connection.key(name + "/"), Connection.key(name + "0"), timestamp);
  }

  private void transfer(int number) throws Exception {
    int from = random.nextInt(ACCOUNTS), to = (from + 1 + random.nextInt(ACCOUNTS - 1)) % ACCOUNTS;
    var receipt = Connection.key("receipt/" + number);
    byte[] primary = receipt.toByteArray();
    long start = now();
    var rows = new ArrayList<BytePairWrapper>();
    Map.of(account(from), -1, account(to), 1).forEach((key, change) ->
        rows.add(new BytePairWrapper(key.toByteArray(), Connection.text(amount(reader.get(key, start)) + change).toByteArray())));

    var committer = new TwoPhaseCommitter(session, start, LOCK_MS);
    try {
      committed.put(receipt, false);
      committer.prewritePrimaryKey(Connection.backOff(RETRY_MS), primary, (from + " " + to).getBytes());
      committer.prewriteSecondaryKeys(primary, rows.iterator(), RETRY_MS);
      long commit = now();
      committed.remove(receipt);
      committer.commitPrimaryKey(Connection.backOff(RETRY_MS), primary, commit);
      committed.put(receipt, true);
      committer.commitSecondaryKeys(rows.stream().map(row -> new ByteWrapper(row.getKey())).iterator(), commit, RETRY_MS);
    } finally {
      committer.close();
    }
  }

  private void audit() {
    Connection.requireEqual(scan("account", now()).stream().mapToInt(row -> amount(row.getValue())).sum(), 0, "the sum");
  }

  /** The receipts are those of the successful transfers, and they add up to the balances. */
  private void verifyBank() {
    long timestamp = now();
    var receipts = new HashMap<ByteString, String[]>();
    scan("receipt", timestamp).forEach(row -> receipts.put(row.getKey(), row.getValue().toStringUtf8().split(" ")));
    committed.forEach((receipt, succeeded) ->
        Connection.requireEqual(receipts.containsKey(receipt), succeeded, "the existence of " + receipt.toStringUtf8()));

    Map<ByteString, Integer> expected = new HashMap<>(), balances = new HashMap<>();
    for (String[] accounts : receipts.values()) {
      expected.merge(account(accounts[0]), -1, Integer::sum);
      expected.merge(account(accounts[1]), 1, Integer::sum);
    }
    scan("account", timestamp).forEach(row -> balances.put(row.getKey(), amount(row.getValue())));
    Connection.requireEqual(balances, expected, "the list of balances");
  }
}
