// Three sessions of Curator take turns at an InterProcessMutex until stdin ends. test_locks.py explains the output.

import java.util.ArrayList;
import java.util.List;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.KeeperException;

public class CuratorLockers {
    static final int SESSION_MS = 30_000, STEP_MS = 100, STEPS = 2;
    static volatile boolean ending;

    static class Mutex extends InterProcessMutex {
        Mutex(CuratorFramework client) {
            super(client, "/locks/curator");
        }

        String node() {
            return getLockPath();
        }
    }

    public static void main(String[] arguments) throws Exception {
        List<Thread> threads = new ArrayList<>();
        for (int number = 0; number < 3; number++) {
            threads.add(new Thread(() -> {
                try {
                    takeTurns(arguments[0]);
                } catch (Exception error) {
                    error.printStackTrace();
                    System.exit(1);
                }
            }));
        }
        threads.forEach(Thread::start);
        System.in.readAllBytes();
        ending = true;
        for (Thread thread : threads) {
            thread.join();
        }
    }

    static void takeTurns(String hosts) throws Exception {
        var retry = new RetryForever(STEP_MS);
        try (CuratorFramework client = CuratorFrameworkFactory.newClient(hosts, SESSION_MS, SESSION_MS, retry)) {
            client.getConnectionStateListenable().addListener((ignored, state) -> System.out.println("state " + state));
            client.start();
            Mutex mutex = new Mutex(client);
            while (!ending) {
                mutex.acquire();
                hold(client, mutex.node());
                mutex.release();
            }
        }
    }

    static void hold(CuratorFramework client, String node) throws Exception {
        long began = System.nanoTime();
        for (int proven = 0; proven < STEPS; ) {
            Thread.sleep(STEP_MS);
            long asked = System.nanoTime();
            try {
                var stat = client.getZookeeperClient().getZooKeeper().setData(node, new byte[0], -1);
                if (++proven == STEPS) {
                    System.out.println("held " + began + " " + asked + " " + stat.getCzxid() + " " + stat.getEphemeralOwner());
                }
            } catch (KeeperException.ConnectionLossException error) {
                proven = 0;
            }
        }
    }
}
