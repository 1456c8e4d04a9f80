//go:build linux

package etcd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"causeway/kvstore/internal/protocol"
)

// Membership observes and changes the members of an etcd cluster whose servers
// have a [Roster]. Such servers add themselves as learners, so it only promotes
// and removes. It is not safe for concurrent use.
type Membership struct {
	root    Config
	peers   *http.Client
	servers map[Server]*serverConn
	// leader answered the last observation, and is nil without a quorum.
	leader   *serverConn
	leaderID uint64
	// followers are the other healthy voters of the last observation.
	followers map[uint64]*serverConn
}

// A Server is a place where a member may run. Both fields are "host:port".
type Server struct{ Client, Peer string }

// ServerState is what is known about a Server.
type ServerState struct {
	// ID is that of the member with this peer address, or 0 if there is none or
	// etcd has no quorum.
	ID      uint64
	Learner bool
	// Responds is true if etcd runs there, and Index is then its last Raft index.
	Responds bool
	Index    uint64
	// Healthy is true if it runs as the member ID, and has a leader.
	Healthy bool
	// Empty is true if the server reports that it has no data.
	Empty bool
}

type serverConn struct {
	*grpc.ClientConn
	close func() error
}

// NewMembership returns a Membership that connects with root, whose endpoints it
// ignores. peer authenticates it on the peer ports, as members do.
func NewMembership(root Config, peer *tls.Config) *Membership {
	transport := &http.Transport{TLSClientConfig: peer, DisableKeepAlives: true}
	if root.Dial != nil {
		transport.DialContext = func(ctx context.Context, _, address string) (net.Conn, error) {
			return root.Dial(ctx, address)
		}
	}
	return &Membership{root: root, peers: &http.Client{Transport: transport}, servers: map[Server]*serverConn{}}
}

// Close closes the connections.
func (m *Membership) Close() {
	for s := range m.servers {
		m.disconnect(s)
	}
}

func (m *Membership) disconnect(s Server) {
	if conn := m.servers[s]; conn != nil {
		_ = conn.close() // nothing is pending
		delete(m.servers, s)
	}
}

func (m *Membership) connect(s Server) error {
	if m.servers[s] != nil {
		return nil
	}
	cfg := m.root
	cfg.Endpoints = []string{s.Client}
	if err := cfg.Complete(); err != nil {
		return err
	}
	client, err := NewClient(cfg)
	if err != nil {
		return err
	}
	m.servers[s] = &serverConn{client.ActiveConnection(), client.Close}
	return nil
}

// Observe queries the running servers, and returns the state of all. quorum is true
// if the member list has been read linearizably.
func (m *Membership) Observe(
	ctx context.Context, all []Server, running []bool,
) (states []ServerState, quorum bool, err error) {
	for i, s := range all {
		if !running[i] {
			m.disconnect(s)
		} else if err := m.connect(s); err != nil {
			return nil, false, err
		}
	}
	states, statuses := make([]ServerState, len(all)), make([]*pb.StatusResponse, len(all))
	var queries sync.WaitGroup
	for i, s := range all {
		if running[i] {
			queries.Go(func() { states[i], statuses[i] = m.query(ctx, s) })
		}
	}
	queries.Wait()
	m.leader, m.followers = nil, map[uint64]*serverConn{}
	var members []*pb.Member
	for i, status := range statuses {
		if status == nil {
			m.disconnect(all[i]) // gRPC would keep redialing, with backoff
		} else if m.leader == nil && status.GetLeader() == status.GetHeader().GetMemberId() {
			members = m.servers[all[i]].members(ctx)
			if members != nil {
				m.leader, m.leaderID = m.servers[all[i]], status.GetLeader()
			}
		}
	}
	for _, member := range members {
		i := slices.IndexFunc(all, func(s Server) bool { return slices.Contains(member.PeerURLs, "https://"+s.Peer) })
		if i < 0 {
			return nil, false, fmt.Errorf("etcd has an unknown member at %s: remove it with etcdctl member remove %x",
				strings.Join(member.PeerURLs, ", "), member.ID)
		}
		states[i].ID = member.ID
		states[i].Learner = member.IsLearner
		states[i].Healthy = statuses[i].GetHeader().GetMemberId() == member.ID && statuses[i].GetLeader() != 0
		if states[i].Healthy && !member.IsLearner && member.ID != m.leaderID {
			m.followers[member.ID] = m.servers[all[i]]
		}
	}
	return states, m.leader != nil, nil
}

// query returns a nil status if etcd does not respond.
func (m *Membership) query(ctx context.Context, s Server) (ServerState, *pb.StatusResponse) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	status, err := pb.NewMaintenanceClient(m.servers[s]).Status(ctx, &pb.StatusRequest{})
	if err == nil {
		return ServerState{Responds: true, Learner: status.GetIsLearner(), Index: status.GetRaftIndex()}, status
	}
	url := "https://" + s.Peer
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/members", nil)
	if err != nil {
		return ServerState{}, nil
	}
	resp, err := m.peers.Do(req)
	if err != nil {
		return ServerState{}, nil
	}
	defer resp.Body.Close()
	return ServerState{Empty: resp.Header.Get(protocol.EmptyHeader) == url}, nil
}

// members returns nil without a quorum.
func (c *serverConn) members(ctx context.Context) []*pb.Member {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	list, _ := pb.NewClusterClient(c).MemberList(ctx, &pb.MemberListRequest{Linearizable: true})
	return list.GetMembers()
}

var errNoQuorum = errors.New("etcd has no quorum")

// Promote makes a learner of the last observation a voter. etcd rejects that until
// the learner has caught up.
func (m *Membership) Promote(ctx context.Context, id uint64) error {
	if m.leader == nil {
		return errNoQuorum
	}
	_, err := pb.NewClusterClient(m.leader).MemberPromote(ctx, &pb.MemberPromoteRequest{ID: id})
	return membershipError(err)
}

// Remove removes a member of the last observation. A leader only hands over to
// successor, which spares clients an election, and the next call removes it. etcd
// rejects a removal until the others have been connected for five seconds.
func (m *Membership) Remove(ctx context.Context, id, successor uint64) (removed bool, err error) {
	switch {
	case m.leader == nil:
		return false, errNoQuorum
	case id == m.leaderID:
		_, err = pb.NewMaintenanceClient(m.leader).MoveLeader(ctx, &pb.MoveLeaderRequest{TargetID: successor})
		return false, membershipError(err)
	}
	request := &pb.MemberRemoveRequest{ID: id}
	_, err = pb.NewClusterClient(m.leader).MemberRemove(ctx, request)
	// A member judges the others by its own transport. If a request to a moved
	// member's old IP fails late, it counts that member as down for as long as the
	// new streams stay open. The others apply the same check with their own view.
	for follower, conn := range m.followers {
		if follower != id && errors.Is(rpctypes.Error(err), rpctypes.ErrUnhealthy) {
			_, err = pb.NewClusterClient(conn).MemberRemove(ctx, request)
		}
	}
	return err == nil, membershipError(err)
}

func membershipError(err error) error {
	if err == nil {
		return nil
	}
	return errors.New(protocol.PlainCause(err, defaultRequestTimeout))
}
