package nodeapi

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
)

// dialTimeout is how long one replica gets before the next is tried.
const dialTimeout = 3 * time.Second

// Client is an agent's connection to any one replica. Calls fail while none is
// reachable. Streams end when the replica or the token changes, so callers
// reopen them.
type Client struct {
	*grpc.ClientConn
	directory Directory

	mu   sync.Mutex
	last netip.AddrPort
}

// NewClient returns a client that connects on first use. It reads tokenFile for
// each call, because the kubelet replaces the token.
func NewClient(directory Directory, tokenFile string) (*Client, error) {
	c := &Client{directory: directory}
	var err error
	c.ClientConn, err = grpc.NewClient("passthrough:///"+Audience,
		// The dialer does TLS, so that it can skip a replica that fails verification.
		grpc.WithContextDialer(c.dial), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithPerRPCCredentials(fileToken(tokenFile)),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponse)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 200 * time.Millisecond, Multiplier: 2, Jitter: 0.3, MaxDelay: 5 * time.Second},
			MinConnectTimeout: 30 * time.Second,
		}),
	)
	return c, err
}

// dial returns a verified TLS connection to the first replica that accepts one.
func (c *Client) dial(ctx context.Context, _ string) (net.Conn, error) {
	limited, cancel := context.WithTimeout(ctx, directoryTimeout)
	defer cancel()
	entries, err := c.directory.Replicas(limited)
	if err != nil {
		return nil, err
	}
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: pinned(entries)}
	var failures []string
	for _, address := range c.order(entries) {
		conn, err := dialer.DialContext(ctx, "tcp", address.String())
		if err == nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.last = address
			return conn, nil
		}
		failures = append(failures, fmt.Sprintf("%s: %v", address, err))
	}
	if len(failures) == 0 {
		return nil, fmt.Errorf("no controller is running: ConfigMap %s lists none", DirectoryName)
	}
	return nil, fmt.Errorf("no controller is reachable: %s", strings.Join(failures, "; "))
}

// order spreads agents over the replicas, and tries the previous one last.
func (c *Client) order(entries map[string]string) (addresses []netip.AddrPort) {
	for _, value := range entries {
		if a := parseReplica(value).Address; a.IsValid() && !slices.Contains(addresses, a) {
			addresses = append(addresses, a)
		}
	}
	rand.Shuffle(len(addresses), func(i, j int) { addresses[i], addresses[j] = addresses[j], addresses[i] })
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.Index(addresses, c.last); i >= 0 {
		addresses = append(slices.Delete(addresses, i, i+1), c.last)
	}
	return addresses
}

// pinned accepts only a server that holds one of the listed keys.
func pinned(entries map[string]string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"},
		InsecureSkipVerify: true, // VerifyConnection replaces chain verification.
		VerifyConnection: func(state tls.ConnectionState) error {
			if _, listed := entries[pinOf(state.PeerCertificates[0])]; !listed {
				return errors.New("the server's key is not listed in ConfigMap " + DirectoryName)
			}
			return nil
		},
	}
}

type fileToken string

func (f fileToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := os.ReadFile(string(f))
	if err != nil {
		return nil, fmt.Errorf("read the node's token: %w", err)
	}
	return map[string]string{authorizationHeader: bearer + strings.TrimSpace(string(token))}, nil
}

// RequireTransportSecurity is false because gRPC does not see the dialer's TLS.
func (fileToken) RequireTransportSecurity() bool { return false }
