//go:build linux

package server

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
)

// MembersConfig configures a server as a member of a multi-member etcd cluster,
// which stays available as long as it has quorum.
type MembersConfig struct {
	// ListenPeer is the "host:port" that serves the other members over mTLS.
	// They must present a certificate issued by the CA in CAFile with the same
	// common name as CertFile, because that CA also issues certificates to
	// non-members.
	ListenPeer string
	// Initial maps the name of each member, including this one, to the
	// "host:port" at which the others reach it. It applies only to a new data
	// directory.
	Initial map[string]string
	// Token is shared by all members and unique to this etcd cluster. It
	// applies only to a new data directory.
	Token string
}

const (
	// Members communicate over a network, which etcd's defaults allow for.
	membersTickMs     = 100
	membersElectionMs = 1000
	// membersStartTimeout is how long a starting member waits for a quorum.
	membersStartTimeout = 10 * time.Minute
	// authPollInterval is how soon a member notices permission changes made through
	// another member.
	authPollInterval = 250 * time.Millisecond
)

// ParseMembers parses "NAME=host:port,NAME=host:port".
func ParseMembers(text string) (map[string]string, error) {
	members := map[string]string{}
	for part := range strings.SplitSeq(text, ",") {
		name, address, ok := strings.Cut(strings.TrimSpace(part), "=")
		if !ok || name == "" {
			return nil, fmt.Errorf("kvstore: member %q: want NAME=host:port", part)
		}
		if _, _, err := net.SplitHostPort(address); err != nil {
			return nil, fmt.Errorf("kvstore: member %s at %q: %w: want NAME=host:port", name, address, err)
		}
		if members[name] != "" {
			return nil, fmt.Errorf("kvstore: member %s is listed twice", name)
		}
		members[name] = address
	}
	return members, nil
}

// clustered reports whether the server is one of several members.
func (m MembersConfig) clustered() bool { return len(m.Initial) > 0 }

func (m MembersConfig) check(name string) error {
	if !m.clustered() {
		if m.ListenPeer != "" || m.Token != "" {
			return errors.New("kvstore: a peer address or cluster token is set, but no members are listed: " +
				"set --initial-cluster too")
		}
		return nil
	}
	if _, ok := m.Initial[name]; !ok {
		return fmt.Errorf("kvstore: this member's name %q is not among the members %s: set --name to one of them",
			name, strings.Join(slices.Sorted(maps.Keys(m.Initial)), ", "))
	}
	if m.Token == "" {
		return errors.New("kvstore: all members need a shared token: set --initial-cluster-token")
	}
	if _, _, err := net.SplitHostPort(m.ListenPeer); err != nil {
		return fmt.Errorf("kvstore: peer listen address %q: %w: set --listen-peer to host:port", m.ListenPeer, err)
	}
	return nil
}

// embed adds the members to etcd's configuration.
func (m MembersConfig) embed(ec *embed.Config, certFile, keyFile, caFile string) error {
	name, err := commonName(certFile)
	if err != nil {
		return err
	}
	ec.PeerTLSInfo = transport.TLSInfo{
		CertFile: certFile, KeyFile: keyFile, TrustedCAFile: caFile, ClientCertAuth: true, AllowedCNs: []string{name},
		// Members are identified by common name. Their source addresses need not
		// match their certificates.
		SkipClientSANVerify: true,
	}
	ec.ListenPeerUrls = []url.URL{{Scheme: "https", Host: m.ListenPeer}}
	ec.AdvertisePeerUrls = []url.URL{{Scheme: "https", Host: m.Initial[ec.Name]}}
	ec.InitialCluster = m.initialCluster()
	ec.InitialClusterToken = m.Token
	ec.TickMs = membersTickMs
	ec.ElectionMs = membersElectionMs
	// Compare database hashes between members at startup and after compactions.
	gates, ok := ec.ServerFeatureGate.(interface{ Set(string) error })
	if !ok {
		return errors.New("kvstore: etcd's corruption checks cannot be enabled")
	}
	return gates.Set("InitialCorruptCheck=true,CompactHashCheck=true")
}

// initialCluster formats Initial as etcd's --initial-cluster.
func (m MembersConfig) initialCluster() string {
	var initial []string
	for _, member := range slices.Sorted(maps.Keys(m.Initial)) {
		initial = append(initial, member+"=https://"+m.Initial[member])
	}
	return strings.Join(initial, ",")
}

// commonName returns the common name of the first certificate in a PEM file.
func commonName(file string) (string, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return "", fmt.Errorf("kvstore: read the server's certificate: %w", err)
	}
	block, _ := pem.Decode(text)
	if block == nil {
		return "", fmt.Errorf("kvstore: %s contains no PEM certificate", file)
	}
	cert, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return "", fmt.Errorf("kvstore: %s: %w", file, err)
	}
	if cert.Subject.CommonName == "" {
		return "", fmt.Errorf("kvstore: the certificate in %s has no common name, "+
			"which members use to authenticate each other", file)
	}
	return cert.Subject.CommonName, nil
}

// watchPermissions ends limited users' streams whenever the auth revision changes,
// until ctx ends. The interceptors do not see changes made through another member.
// Clients that still have access resume their watches.
func (s *streams) watchPermissions(ctx context.Context, revision func() uint64, limited func(user string) bool) {
	ticker := time.NewTicker(authPollInterval)
	defer ticker.Stop()
	last := revision()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			if now := revision(); now != last {
				last = now
				s.revokeLimited(limited)
			}
		}
	}
}

func (s *streams) revokeLimited(limited func(user string) bool) {
	s.mu.Lock()
	var users []string
	for user := range s.byUser {
		if limited == nil || limited(user) {
			users = append(users, user)
		}
	}
	s.mu.Unlock()
	s.revoke(users, false, errPermissionsChanged)
}
