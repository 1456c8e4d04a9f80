package saveddata

import (
	"context"
	"io"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/testbed"
)

// loadEtcd fills etcd's data directory. Without --pki the command is only an etcd,
// so nothing of Causeway sees the data before the cluster starts.
func (c cluster) loadEtcd() {
	target, err := testbed.ParseTarget(Cluster + "/kvstore")
	check(c.T, err)
	argv := []string{
		"clustermesh", "kvstore", "--data-dir", c.path("kvstore", "data"), "--listen-client", c.etcdAddress(),
		"--ca", c.path("pki", "ca.crt"), "--cert", c.path("pki", "server.crt"), "--key", c.path("pki", "server.key"),
		"--unsafe-no-fsync",
	}

	ctx, stop := context.WithTimeout(c.Context(), 2*time.Minute)
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() {
		defer stop()
		status, err := c.bed.Exec(ctx, target, argv, testbed.Stdio{Out: io.Discard, Err: c.Output()})
		if ctx.Err() == nil {
			c.Errorf("etcd has exited with status %d: %v", status, err)
		}
	})

	client := c.dialEtcd()
	defer client.Close()
	c.loadKeys(ctx, client)
	c.loadAccess(ctx, client)
}

func (c cluster) loadKeys(ctx context.Context, client *clientv3.Client) {
	// The journals have the saved revision. A lower one would look like a restored etcd.
	for revision := int64(0); revision < c.etcd.Revision; {
		put, err := client.Put(ctx, "padding", "")
		check(c.T, err)
		revision = put.Header.Revision
	}
	_, err := client.Delete(ctx, "padding")
	check(c.T, err)

	// A lease's ID says which node owns it, and only the raw API can set that.
	leases := etcdserverpb.NewLeaseClient(client.ActiveConnection())
	granted := map[int64]bool{0: true}
	for _, key := range c.etcd.Keys {
		if !granted[key.Lease] {
			_, err := leases.LeaseGrant(ctx, &etcdserverpb.LeaseGrantRequest{ID: key.Lease, TTL: key.TTL})
			check(c.T, err)
			granted[key.Lease] = true
		}
		_, err := client.Put(ctx, key.Key, key.Value(), clientv3.WithLease(clientv3.LeaseID(key.Lease)))
		check(c.T, err)
	}
}

func (c cluster) loadAccess(ctx context.Context, client *clientv3.Client) {
	for role, permissions := range c.etcd.Roles {
		_, err := client.RoleAdd(ctx, role)
		check(c.T, err)
		if role == "root" {
			continue // Its permission is built in.
		}
		for _, p := range permissions {
			kind, err := clientv3.StrToPermissionType(p.Type)
			check(c.T, err)
			_, err = client.RoleGrantPermission(ctx, role, p.Key, p.RangeEnd, kind)
			check(c.T, err)
		}
	}

	for user, roles := range c.etcd.Users {
		_, err := client.UserAddWithOptions(ctx, user, "", &clientv3.UserAddOptions{NoPassword: true})
		check(c.T, err)
		for _, role := range roles {
			_, err := client.UserGrantRole(ctx, user, role)
			check(c.T, err)
		}
	}
	_, err := client.AuthEnable(ctx)
	check(c.T, err)
}
