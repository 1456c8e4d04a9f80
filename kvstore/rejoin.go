package kvstore

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
)

const (
	// rejoinPause is the time between two attempts to take part again: the others
	// refuse changes of members until they have been connected for some seconds.
	rejoinPause   = time.Second
	rejoinTimeout = 10 * time.Second
)

// rejoin has a member whose data is gone take part again, as a new one in its
// own place. It must never start as the one that it was: the others count on
// what that one had acknowledged. More than half of all members, without this
// one, agree to each step, so what is committed stays with them.
func (c *ServerConfig) rejoin(ctx context.Context, ec *embed.Config, log *zap.Logger) error {
	dir := filepath.Join(c.DataDir, "member")
	if wal.Exist(filepath.Join(dir, "wal")) {
		return nil
	}
	peers, done, err := toPeers(ec)
	if err != nil {
		return err
	}
	defer done()
	address := ec.AdvertisePeerUrls[0].String()
	known, former, err := knownToOthers(ec, peers, address)
	if known == nil || err != nil {
		return err
	}
	if _, err := etcdserver.GetClusterFromRemotePeers(nil, []string{address}, peers); err == nil {
		return fmt.Errorf("kvstore: %s is empty, and the member %s runs at %s already: stop that one, or give --data-dir its directory", c.DataDir, c.Name, address)
	}
	if c.Root == nil {
		if former != nil && len(former.ClientURLs) > 0 {
			return fmt.Errorf("kvstore: the data of the member %[1]s is gone from %[2]s, and the other members know it: remove it with etcdctl member remove %[3]s, add it with etcdctl member add %[1]s --peer-urls=%[4]s, and start it again",
				c.Name, c.DataDir, former.ID, address)
		}
		ec.ClusterState, ec.InitialCluster = embed.ClusterStateFlagExisting, c.initialCluster(address, known.Members())
		return nil
	}

	log.Warn("the data of this member is gone: it takes part again as a new one, with the others' data", zap.String("data-dir", c.DataDir))
	var others []string
	for _, m := range known.Members() {
		if !slices.Contains(m.PeerURLs, address) {
			others = append(others, m.ClientURLs...)
		}
	}
	all, err := c.replace(ctx, others, address, log)
	if err != nil {
		return err
	}
	// What a member has without its log is of no use, and must not be taken for the new one's.
	if err := os.RemoveAll(dir); err != nil {
		return fmt.Errorf("kvstore: remove what is left of the former data: %w", err)
	}
	ec.ClusterState, ec.InitialCluster = embed.ClusterStateFlagExisting, c.initialCluster(address, all)
	return nil
}

// replaced explains why etcd has stopped, if the others have taken a new member in
// the place of this one, whose data was away and is back; nil otherwise.
func (c *ServerConfig) replaced(server *embed.Etcd) error {
	if !c.Members.several() {
		return nil
	}
	ec := server.Config()
	peers, done, err := toPeers(&ec)
	if err != nil {
		return nil // the reason is another one
	}
	defer done()
	known, _, err := knownToOthers(&ec, peers, ec.AdvertisePeerUrls[0].String())
	if err != nil || known == nil || known.Member(server.Server.MemberID()) != nil {
		return nil
	}
	return fmt.Errorf("kvstore: the other members have removed the member %s whose data is in %s, as it was away: empty the directory, and start it again to have it take part with the others' data", c.Name, c.DataDir)
}

// toPeers connects to members as members do.
func toPeers(ec *embed.Config) (peers http.RoundTripper, done func(), err error) {
	peers, err = rafthttp.NewRoundTripper(ec.PeerTLSInfo, dialTimeout)
	if err != nil {
		return nil, nil, fmt.Errorf("kvstore: connect to the other members: %w", err)
	}
	return peers, func() { (&http.Client{Transport: peers}).CloseIdleConnections() }, nil
}

// knownToOthers returns the members as another one knows them, and the one of
// an address. It returns nil if this is the first start, or if that can't be
// told: then etcd says what is wrong.
func knownToOthers(ec *embed.Config, peers http.RoundTripper, address string) (known *membership.RaftCluster, former *membership.Member, err error) {
	initial, err := types.NewURLsMap(ec.InitialCluster)
	if err != nil {
		return nil, nil, fmt.Errorf("kvstore: --initial-cluster: %w", err)
	}
	first, err := membership.NewClusterFromURLsMap(zap.NewNop(), ec.InitialClusterToken, initial)
	if err != nil {
		return nil, nil, fmt.Errorf("kvstore: --initial-cluster: %w", err)
	}
	others := slices.DeleteFunc(first.PeerURLs(), func(url string) bool { return url == address })
	known, err = etcdserver.GetClusterFromRemotePeers(nil, others, peers)
	if err != nil || known.ID() != first.ID() {
		return nil, nil, nil
	}
	for _, m := range known.Members() {
		if slices.Contains(m.PeerURLs, address) {
			former = m
		}
	}
	if former != nil && former.ID == first.MemberByName(ec.Name).ID && len(former.ClientURLs) == 0 {
		return nil, nil, nil // it has never run
	}
	return known, former, nil
}

// replace removes the member of an address and adds a new one, as soon as the
// others have a majority. It returns all members.
func (c *ServerConfig) replace(ctx context.Context, others []string, address string, log *zap.Logger) ([]*membership.Member, error) {
	cfg, err := c.Root(others)
	if err != nil {
		return nil, err
	}
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	client, err := newClient(cfg)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, membersStartTimeout)
	defer cancel()
	for said := ""; ; {
		all, err := replaceOnce(ctx, client, address)
		if err == nil {
			return all, nil
		}
		text := plainCause(err, rejoinTimeout)
		if errors.Is(err, context.DeadlineExceeded) {
			text = "no majority answers: more than half of all members have to run with their data"
		}
		if text != said && ctx.Err() == nil {
			said = text
			log.Warn("the other members don't take this one yet", zap.String("reason", text))
		}
		if !sleep(ctx, rejoinPause) {
			return nil, fmt.Errorf("kvstore: the data of the member %s is gone, and the others did not take it anew: %s; "+
				"if the data of most members is lost, empty the data directories of all, and agents write again what they know", c.Name, said)
		}
	}
}

// replaceOnce makes one attempt. The first request is answered only with the
// agreement of a majority, which this member is no part of.
func replaceOnce(ctx context.Context, client *clientv3.Client, address string) ([]*membership.Member, error) {
	ctx, cancel := context.WithTimeout(ctx, rejoinTimeout)
	defer cancel()
	list, err := client.MemberList(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range list.Members {
		if !slices.Contains(m.PeerURLs, address) {
			continue
		}
		if _, err := client.MemberRemove(ctx, m.ID); err != nil {
			return nil, err
		}
	}
	added, err := client.MemberAdd(ctx, []string{address})
	if err != nil {
		return nil, err
	}
	var all []*membership.Member
	for _, m := range added.Members {
		all = append(all, fromAPI(m))
	}
	return all, nil
}

func fromAPI(m *pb.Member) *membership.Member {
	return &membership.Member{ID: types.ID(m.ID), RaftAttributes: membership.RaftAttributes{PeerURLs: m.PeerURLs}, Attributes: membership.Attributes{Name: m.Name}}
}

// initialCluster lists the members that there are, which a member that joins
// them has to know. One that has not run yet has no name.
func (c *ServerConfig) initialCluster(address string, all []*membership.Member) string {
	var list []string
	for _, m := range all {
		name := m.Name
		switch {
		case slices.Contains(m.PeerURLs, address):
			name = c.Name
		case name == "":
			name = m.ID.String()
		}
		for _, url := range m.PeerURLs {
			list = append(list, name+"="+url)
		}
	}
	return strings.Join(list, ",")
}
