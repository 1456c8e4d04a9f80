//go:build linux

package server

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.uber.org/zap"

	"causeway/kvstore/internal/protocol"
)

const (
	clusterIDHeader = "X-Etcd-Cluster-ID"
	surveyTimeout   = 5 * time.Second
	maxMemberList   = 1 << 20 // bytes
)

// A survey queries the state of etcd members on their peer ports, over mTLS.
type survey struct {
	client  *http.Client
	self    string                                 // this member's peer URL
	initial atomic.Pointer[membership.RaftCluster] // with the IDs that a first start assigns
	// elastic is true if the members may have changed since the first start, so that
	// initial no longer yields the running cluster's ID.
	elastic bool
}

// A surveyResult is one member's response to a survey.
type surveyResult struct {
	url     string
	err     error
	members []*membership.Member // nil unless the member runs etcd
	// unused is set if the member is empty, or its etcd has never had a quorum.
	unused bool
}

func newSurvey(ec *embed.Config, elastic bool) (*survey, error) {
	transport, err := rafthttp.NewRoundTripper(ec.PeerTLSInfo, protocol.DialTimeout)
	if err != nil {
		return nil, fmt.Errorf("kvstore: connect to the other members: %w", err)
	}
	client := &http.Client{Transport: transport, Timeout: surveyTimeout}
	s := &survey{client: client, self: ec.AdvertisePeerUrls[0].String(), elastic: elastic}
	return s, s.setInitial(ec)
}

func (s *survey) setInitial(ec *embed.Config) error {
	urls, err := types.NewURLsMap(ec.InitialCluster)
	if err != nil {
		return fmt.Errorf("kvstore: --initial-cluster: %w", err)
	}
	initial, err := membership.NewClusterFromURLsMap(zap.NewNop(), ec.InitialClusterToken, urls)
	if err != nil {
		return fmt.Errorf("kvstore: --initial-cluster: %w", err)
	}
	s.initial.Store(initial)
	return nil
}

func (s *survey) close() { s.client.CloseIdleConnections() }

// others queries all other members concurrently.
func (s *survey) others(ctx context.Context) []surveyResult {
	urls := slices.DeleteFunc(s.initial.Load().PeerURLs(), func(url string) bool { return url == s.self })
	views := make([]surveyResult, len(urls))
	var queries sync.WaitGroup
	for i, url := range urls {
		queries.Go(func() {
			v := &views[i]
			v.url = url
			v.members, v.err = s.members(ctx, url)
			if v.err == nil {
				v.unused = v.members == nil || (!slices.ContainsFunc(v.members, hasServed) && s.neverWritten(ctx, url))
			}
		})
	}
	queries.Wait()
	return views
}

// members returns the member list held at a peer URL, or nil if that member
// reports that it is empty.
func (s *survey) members(ctx context.Context, url string) ([]*membership.Member, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/members", nil)
	if err != nil {
		return nil, err
	}
	resp, err := s.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	empty := resp.Header.Get(protocol.EmptyHeader) == url
	if resp.Header.Get(clusterIDHeader) != s.initial.Load().ID().String() && (empty || !s.elastic) {
		return nil, errors.New("it was started with a different --initial-cluster or --initial-cluster-token")
	}
	if empty {
		return nil, nil
	}
	var list []*membership.Member
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxMemberList)).Decode(&list); err != nil || len(list) == 0 {
		return nil, fmt.Errorf("its response (%s) has no member list", resp.Status)
	}
	return list, nil
}

// neverWritten reports whether a member's database is at its first revision.
// The member list alone is no proof, because it lags during WAL replay.
func (s *survey) neverWritten(ctx context.Context, url string) bool {
	resp, err := etcdserver.HashByRev(ctx, s.initial.Load().ID(), s.client, url, 0)
	return err == nil && resp.GetHeader().GetRevision() <= 1
}

// announceEmpty tells the other members that this one has no data, until stop
// frees the peer port for etcd. To etcd, status 503 is a member that is down.
func (s *survey) announceEmpty(ec *embed.Config) (stop func(), err error) {
	info := ec.PeerTLSInfo
	info.MinVersion = tls.VersionTLS13
	listener, err := rafthttp.NewListener(ec.ListenPeerUrls[0], &info)
	if err != nil {
		return nil, fmt.Errorf("kvstore: listen for the other members: %w: "+
			"set --listen-peer to a free port on an address of this machine", err)
	}
	server := &http.Server{
		ReadHeaderTimeout: surveyTimeout,
		ErrorLog:          log.New(io.Discard, "", 0),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(clusterIDHeader, s.initial.Load().ID().String())
			w.Header().Set(protocol.EmptyHeader, s.self)
			w.WriteHeader(http.StatusServiceUnavailable)
		}),
	}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	return func() { _ = server.Close(); serving.Wait() }, nil
}

// hasServed reports whether a member has published its client URLs, which
// takes a quorum and precedes serving clients.
func hasServed(m *membership.Member) bool { return len(m.ClientURLs) > 0 }

// at returns the member with a peer URL, or nil.
func (v surveyResult) at(url string) *membership.Member {
	for _, m := range v.members {
		if slices.Contains(m.PeerURLs, url) {
			return m
		}
	}
	return nil
}

func (v surveyResult) String() string {
	switch {
	case v.err != nil:
		return fmt.Sprintf("%s is unavailable (%s)", v.url, protocol.PlainCause(v.err, surveyTimeout))
	case v.unused:
		return v.url + " is empty"
	}
	return v.url + " has data"
}
