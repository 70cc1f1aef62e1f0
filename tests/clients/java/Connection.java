import java.util.function.Consumer;
import org.tikv.common.TiConfiguration;
import org.tikv.common.TiSession;
import org.tikv.common.util.BackOffer;
import org.tikv.common.util.ConcreteBackOffer;
import org.tikv.shade.com.google.protobuf.ByteString;

/** Sessions with the cluster that the environment names, and what else the programs of this directory share. */
final class Connection {
  private Connection() {}

  static TiSession raw(Consumer<TiConfiguration> change) {
    return open(TiConfiguration.createRawDefault(System.getenv("FLOTILLA_ENDPOINTS")), change);
  }

  static TiSession transactional(Consumer<TiConfiguration> change) {
    return open(TiConfiguration.createDefault(System.getenv("FLOTILLA_ENDPOINTS")), change);
  }

  private static TiSession open(TiConfiguration settings, Consumer<TiConfiguration> change) {
    if (System.getenv("FLOTILLA_CA_PATH") != null) {
      settings.setTlsEnable(true);
      settings.setTrustCertCollectionFile(System.getenv("FLOTILLA_CA_PATH"));
      settings.setKeyCertChainFile(System.getenv("FLOTILLA_CERT_PATH"));
      settings.setKeyFile(System.getenv("FLOTILLA_KEY_PATH"));
    }
    settings.setEnableAtomicForCAS(true);
    change.accept(settings);
    return TiSession.create(settings);
  }

  /** All keys have a prefix, so that several programs can share a cluster. */
  static ByteString key(String name) {
    return text(System.getenv("KEY_PREFIX") + name);
  }

  static ByteString text(Object value) {
    return ByteString.copyFromUtf8(value.toString());
  }

  static BackOffer backOff(int milliseconds) {
    return ConcreteBackOffer.newCustomBackOff(milliseconds);
  }

  static void requireEqual(Object found, Object expected, String what) {
    if (!found.equals(expected)) {
      throw new AssertionError(what + " is " + found + ", and not " + expected);
    }
  }
}
