// Uses a LeaderLatch, a CuratorCache and a transaction, and prints what it sees. After the line "waiting", the test
// kills the member and then sends a line.

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.cache.ChildData;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.cache.CuratorCacheListener;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.CreateMode;

public class CuratorRecipes {
    static CuratorFramework connect(String hosts) {
        CuratorFramework client = CuratorFrameworkFactory.newClient(hosts, 40_000, 40_000, new RetryForever(100));
        client.start();
        return client;
    }

    static String shown(ChildData node) {
        return node.getPath() + "=" + new String(node.getData());
    }

    public static void main(String[] arguments) throws Exception {
        try (CuratorFramework one = connect(arguments[0]); CuratorFramework other = connect(arguments[0])) {
            LeaderLatch first = new LeaderLatch(one, "/latch", "first"), second = new LeaderLatch(other, "/latch", "second");
            first.start();
            first.await();
            second.start();
            while (second.getParticipants().size() < 2) {
                Thread.sleep(20);
            }
            System.out.println("leader " + second.getLeader().getId() + " " + second.hasLeadership());
            first.close();
            second.await();
            System.out.println("leader " + second.getLeader().getId() + " " + second.hasLeadership());
            second.close();

            one.create().forPath("/cached", "0".getBytes());
            BlockingQueue<String> seen = new LinkedBlockingQueue<>();
            CuratorCache cache = CuratorCache.build(one, "/cached");
            cache.listenable().addListener(CuratorCacheListener.builder()
                .forCreates(node -> seen.add("created " + shown(node)))
                .forChanges((before, node) -> seen.add("changed " + shown(node)))
                .forDeletes(node -> seen.add("deleted " + shown(node)))
                .build());
            cache.start();
            System.out.println(seen.take());
            other.transaction().forOperations(
                other.transactionOp().create().withMode(CreateMode.EPHEMERAL).forPath("/cached/broker", "1".getBytes()),
                other.transactionOp().setData().forPath("/cached/broker", "2".getBytes()));
            System.out.println(seen.take());

            System.out.println("waiting");
            System.in.read();
            other.setData().forPath("/cached/broker", "3".getBytes());
            System.out.println(seen.take());
            other.close();
            System.out.println(seen.take());
            cache.close();
        }
    }
}
