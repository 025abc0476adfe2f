package rondache;

import java.io.IOException;
import java.io.PrintWriter;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.ConcurrentHashMap;

/** Lets the tests call Java's libraries. Each connection controls one client. driver.rs describes the protocol. */
public final class Driver {
    private final Map<String, String> lastMessages = new ConcurrentHashMap<>();
    private Client client;

    public static void main(String[] args) throws IOException {
        var listener = new ServerSocket(0, 0, InetAddress.getByName("127.0.0.1"));
        System.out.println(listener.getLocalPort());

        new Thread(Driver::exitAtEndOfInput).start();
        while (true) {
            var socket = listener.accept();
            new Thread(() -> new Driver().serve(socket)).start();
        }
    }

    /** The input ends with the tests' process, even if that is killed. */
    private static void exitAtEndOfInput() {
        new Scanner(System.in).hasNext();
        System.exit(0);
    }

    private void serve(Socket socket) {
        try (socket) {
            var requests = new Scanner(socket.getInputStream());
            var replies = new PrintWriter(socket.getOutputStream(), true);
            while (requests.hasNextLine()) {
                replies.println(replyTo(requests.nextLine()));
            }

            if (client != null) {
                client.close();
            }
        } catch (Exception e) {
            e.printStackTrace();
        }
    }

    private String replyTo(String request) {
        try {
            return "+" + run(request.split("\t"));
        } catch (RuntimeException e) {
            return ("-" + e + ", caused by " + e.getCause()).replace('\n', ' ');
        }
    }

    private Object run(String[] words) {
        return switch (words[0]) {
            case "open" -> done(() -> client = open(words[1], words[2], List.of(words).subList(3, words.length)));
            case "set" -> done(() -> client.set(words[1], words[2]));
            case "get" -> client.get(words[1]);
            case "get-cached" -> client.getCached(words[1]);
            case "publish" -> done(() -> client.publish(words[1], words[2]));
            case "subscribe" -> done(() -> client.subscribe(words[1], message -> lastMessages.put(words[1], message)));
            case "last-message" -> lastMessages.get(words[1]);
            case "try-lock" -> client.tryLock(words[1]);
            // None of these libraries notifies a holder that it has lost its lock.
            case "has-lost-lock" -> false;
            default -> client.runSpecial(words[0], words.length > 1 ? words[1] : null);
        };
    }

    private static String done(Runnable action) {
        action.run();
        return "";
    }

    private static Client open(String library, String mode, List<String> addresses) {
        return switch (library) {
            case "Lettuce" -> new WithLettuce(mode, addresses);
            case "Jedis" -> new WithJedis(mode, addresses);
            case "Redisson" -> new WithRedisson(mode, addresses);
            default -> throw new IllegalArgumentException("unknown library: " + library);
        };
    }
}
