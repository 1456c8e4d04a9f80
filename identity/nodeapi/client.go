package nodeapi

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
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
	// find returns the servers' addresses, and how to verify them.
	find func(context.Context) ([]string, *tls.Config, error)
	// server names the other end in errors.
	server string

	mu   sync.Mutex
	last string
}

// NewClient returns a client that connects on first use. It reads tokenFile for
// each call, because the kubelet replaces the token.
func NewClient(directory Directory, tokenFile string) (*Client, error) {
	c := &Client{server: "controller", find: func(ctx context.Context) ([]string, *tls.Config, error) {
		ctx, cancel := context.WithTimeout(ctx, directoryTimeout)
		defer cancel()
		entries, err := directory.Replicas(ctx)
		addresses := addressesOf(entries)
		if err == nil && len(addresses) == 0 {
			err = fmt.Errorf("no controller is running: ConfigMap %s lists none", DirectoryName)
		}
		return addresses, pinned(entries), err
	}}
	return c, c.open(fileToken(tokenFile))
}

// NewDirectClient returns a client for servers at fixed addresses, as in a cluster
// without Kubernetes. The token may be empty.
func NewDirectClient(addresses []string, config *tls.Config, token string) (*Client, error) {
	config = config.Clone()
	config.NextProtos = []string{"h2"}
	c := &Client{server: "node API", find: func(context.Context) ([]string, *tls.Config, error) { return slices.Clone(addresses), config, nil }}
	return c, c.open(fixedToken(token))
}

func (c *Client) open(token credentials.PerRPCCredentials) (err error) {
	c.ClientConn, err = grpc.NewClient("passthrough:///"+Audience,
		// The dialer does TLS, so that it can skip a replica that fails verification.
		grpc.WithContextDialer(c.dial), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithPerRPCCredentials(token),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponse)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 200 * time.Millisecond, Multiplier: 2, Jitter: 0.3, MaxDelay: 5 * time.Second},
			MinConnectTimeout: 30 * time.Second,
		}),
	)
	return err
}

// dial returns a verified TLS connection to the first replica that accepts one.
func (c *Client) dial(ctx context.Context, _ string) (net.Conn, error) {
	addresses, config, err := c.find(ctx)
	if err != nil {
		return nil, err
	}
	dialer := tls.Dialer{NetDialer: &net.Dialer{Timeout: dialTimeout}, Config: config}
	var failures []string
	for _, address := range c.order(addresses) {
		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err == nil {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.last = address
			return conn, nil
		}
		failures = append(failures, fmt.Sprintf("%s: %v", address, err))
	}
	return nil, fmt.Errorf("no %s is reachable: %s", c.server, strings.Join(failures, "; "))
}

func addressesOf(entries map[string]string) (addresses []string) {
	for _, value := range entries {
		if a := parseReplica(value).Address; a.IsValid() && !slices.Contains(addresses, a.String()) {
			addresses = append(addresses, a.String())
		}
	}
	return addresses
}

// order spreads agents over the replicas, and tries the previous one last.
func (c *Client) order(addresses []string) []string {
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

type fixedToken string

func (t fixedToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	if t == "" {
		return nil, nil
	}
	return map[string]string{authorizationHeader: bearer + string(t)}, nil
}

func (fixedToken) RequireTransportSecurity() bool { return false }
