package etcd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore"
)

func TestCheckVersion(t *testing.T) {
	for version, good := range map[string]bool{
		"3.5.28": true, "3.5.30": true, "3.6.9": true, "3.7.0": true, "3.10.1": true, "4.0.0": true,
		"v3.5.28-k3s1": true, "3.6.9+dfsg": true, "3.7.1-rc.0": true,
		"3.4.23": false, "3.4.42": false, "3.5.27": false, "3.6.8": false, "2.3.8": false,
		"3.5.28-rc.1": false, "3.6.0": false, "3.7.0-alpha.0": false, "3.5.9-eks-1": false,
		"": false, "3.5": false, "x3.5.28": false,
	} {
		if err := checkVersion(version); (err == nil) != good || (err != nil && !errors.Is(err, ErrUnsafe)) {
			t.Errorf("%q: %v, want good %v", version, err, good)
		}
	}
}

// fakeMember is a server with an auth API and a configurable status.
type fakeMember struct {
	pb.UnimplementedAuthServer
	pb.UnimplementedMaintenanceServer
	pb.UnimplementedClusterServer
	t       *testing.T
	status  *pb.StatusResponse
	members []*pb.Member
}

func (m *fakeMember) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return m.status, nil
}

func (m *fakeMember) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	return &pb.MemberListResponse{Members: m.members}, nil
}

func (m *fakeMember) UserList(context.Context, *pb.AuthUserListRequest) (*pb.AuthUserListResponse, error) {
	return &pb.AuthUserListResponse{}, nil
}

func (m *fakeMember) RoleAdd(context.Context, *pb.AuthRoleAddRequest) (*pb.AuthRoleAddResponse, error) {
	m.t.Error("a role was added")
	return nil, errors.New("not here")
}

// startMember starts a fake member of etcd cluster 7.
func startMember(t *testing.T, id uint64, version string) (*fakeMember, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m := &fakeMember{
		t: t, status: &pb.StatusResponse{Header: &pb.ResponseHeader{ClusterId: 7, MemberId: id}, Version: version},
	}
	server := grpc.NewServer()
	pb.RegisterAuthServer(server, m)
	pb.RegisterMaintenanceServer(server, m)
	pb.RegisterClusterServer(server, m)
	go func() { _ = server.Serve(l) }()
	t.Cleanup(server.Stop)
	return m, "http://" + l.Addr().String()
}

// One member with an old version blocks grants, even if it is only in the member
// list. An unreachable member does not.
func TestUnsafeStoreGivesNoRights(t *testing.T) {
	first, endpoint := startMember(t, 1, "3.6.9")
	_, old := startMember(t, 2, "3.6.8")
	stranger, elsewhere := startMember(t, 3, "3.4.23")
	stranger.status.Header.ClusterId = 8
	first.members = []*pb.Member{
		{ID: 1, ClientURLs: []string{endpoint}}, {ID: 2, ClientURLs: []string{old}},
		{ID: 3, ClientURLs: []string{elsewhere, "http://" + port.Reserve(t)}},
	}
	access, err := OpenAccess(t.Context(), Config{Endpoints: []string{endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	defer access.Close()
	for what, err := range map[string]error{
		"prepare": access.Prepare(t.Context(), "agent"), "let a peer read": access.GrantRead(t.Context(), "peer", kvstore.Prefix),
	} {
		if !errors.Is(err, ErrUnsafe) || !strings.Contains(err.Error(), old) ||
			!strings.Contains(err.Error(), "3.6.9") {
			t.Errorf("%s: %v", what, err)
		}
	}
	first.members = first.members[:1]
	if err := access.checkVersions(t.Context()); err != nil {
		t.Errorf("without the old member: %v", err)
	}
}

func TestRoom(t *testing.T) {
	for want, status := range map[string]*pb.StatusResponse{
		"":                            {DbSizeInUse: 1 << 30, DbSizeQuota: 2 << 30},
		"uses 1843 MB of its 2048 MB": {DbSizeInUse: 1843 << 20, DbSizeQuota: 2 << 30},
		"uses 1900 MB":                {DbSize: 1900 << 20, DbSizeInUse: 1, DbSizeQuota: 2 << 30},
		"rejects all writes":          {DbSizeInUse: 1, Errors: []string{"memberID:1 alarm:NOSPACE "}},
	} {
		if got := (member{"x", status}).spaceFinding(); !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A member that is down for longer than a restart is reported.
func TestSilentMember(t *testing.T) {
	_, a := startMember(t, 1, "3.6.9")
	_, b := startMember(t, 2, "3.6.9")
	endpoints := []string{a, "http://" + port.Reserve(t), b}
	client, err := NewClient(Config{Endpoints: endpoints[:1]})
	must(t, err)
	defer client.Close()
	all, err := members(t.Context(), client, endpoints)
	must(t, err)
	silent := silentOf(endpoints, all)
	if got := stillSilent(endpoints, silent, nil); got != "" {
		t.Errorf("at once: %q", got)
	}
	if got := stillSilent(endpoints, silent, silent); !strings.HasPrefix(got,
		"2 of 3 etcd members respond, but not "+endpoints[1]+":") {
		t.Errorf("the second time: %q", got)
	}
	if got := stillSilent(endpoints, nil, silent); got != "" {
		t.Errorf("back again: %q", got)
	}
}

func TestFullEtcdIsReportedAndStaysReadable(t *testing.T) {
	t.Parallel()
	server := startProcess(t)
	server.kill()
	server.config.QuotaBytes = 8 << 20
	server.start(t)
	s := server.dial(t, func(c *Config) { c.Inspect = true })
	put(t, s, kvstore.Prefix+"kept", []byte("1"))
	testenv.Eventually(t, "the first inspection", func() bool { return s.Status().Members == 1 })
	fillUp(t, s, 1000)
	// The next periodic inspection is minutes away.
	// Defragmenting can make room once, so the writes go on.
	more := 0
	testenv.Within(t, 2*time.Minute, "status says that etcd is full", func() bool {
		if s.Put(t.Context(), fmt.Sprint(kvstore.Prefix, "more/", more), make([]byte, 256<<10)) == nil {
			more++
		}
		status := s.Status()
		return status.Connected && status.Space > 0.8 && len(status.Findings) > 0
	})
	follow(t, server.dial(t, nil), kvstore.Prefix+"kept").want("listed: put " + kvstore.Prefix + "kept=1")
}
