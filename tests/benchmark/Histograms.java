import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Base64;
import java.util.Scanner;
import org.HdrHistogram.Histogram;

/**
 * Reads lines of a range in seconds and a histogram. Adds each to one of that range with five digits, records one more
 * value, and prints the count, the median and the encoding.
 */
public class Histograms {
  public static void main(String[] arguments) throws Exception {
    Scanner input = new Scanner(System.in);
    while (input.hasNext()) {
      Histogram sum = new Histogram(input.nextLong() * 1_000_000, 5);
      ByteBuffer given = ByteBuffer.wrap(Base64.getDecoder().decode(input.next()));
      sum.add(Histogram.decodeFromCompressedByteBuffer(given, Long.MIN_VALUE));
      sum.recordValue(12_345_678);
      ByteBuffer encoded = ByteBuffer.allocate(1 << 20);
      int length = sum.encodeIntoCompressedByteBuffer(encoded);
      String text = Base64.getEncoder().encodeToString(Arrays.copyOf(encoded.array(), length));
      System.out.println(sum.getTotalCount() + " " + sum.getValueAtPercentile(50) + " " + text);
    }
  }
}
