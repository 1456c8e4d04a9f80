package etcd

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"causeway/kvstore/internal/protocol"
)

// FilteredPrefix has no keys. A user who may read it is served the keys under
// [Prefix] that the embedded server's [Filter] admits. An etcd without
// that filter denies this user every key.
const FilteredPrefix = "causeway/filtered/v1/"

// Filter hides keys from the limited users of the embedded server. Roles cannot
// do that, because they know only key ranges.
type Filter interface {
	// Inputs returns the keys whose values determine what a user sees.
	Inputs(user string) []string
	// Compile returns the user's Selection for the values of its Inputs, where
	// nil is a missing key.
	Compile(user string, inputs [][]byte) Selection
}

// Selection is the part of the keys that a user sees.
type Selection struct {
	// ID is equal for selections that admit the same entries. When it changes,
	// the user must list the keys again.
	ID string
	// Admit reports whether an entry is visible, and may shorten its value. It
	// must be a pure function. If it is nil, everything is visible.
	Admit func(key string, value []byte) (shown []byte, visible bool)
	// Within, if set, is a prefix outside which Admit would show every entry unchanged.
	// The other entries then cost a reader about as much as without a filter.
	Within string
	// Provisional is true if the inputs do not describe the user, or cannot be
	// read. A user with only FilteredPrefix is then served nothing, and so is any
	// user until authentication is enabled.
	Provisional bool
}

// ErrNoFilter means that an etcd member has no [Filter].
var ErrNoFilter = errors.New("etcd cannot filter what a peer reads")

// CheckFilter returns ErrNoFilter unless all members that respond have a
// [Filter].
func (a *Access) CheckFilter(ctx context.Context) error {
	all, err := members(ctx, a.client, a.selector.all)
	if err != nil {
		return a.explain("query the etcd members as", protocol.RootUser, err)
	}
	for _, m := range all {
		header, err := a.statusHeader(ctx, m.endpoint)
		if err != nil {
			return a.explain("query the etcd member "+m.endpoint+" as", protocol.RootUser, err)
		}
		if len(header.Get(protocol.FilterHeader)) == 0 {
			return fmt.Errorf("%s: %w", m.endpoint, ErrNoFilter)
		}
	}
	return nil
}

func (a *Access) statusHeader(ctx context.Context, endpoint string) (header metadata.MD, err error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	conn, err := a.client.Dial(endpoint)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	_, err = retryOnAuthChange(ctx, func() (*pb.StatusResponse, error) {
		return pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}, grpc.Header(&header))
	})
	return header, err
}
