package peering

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/internal/wait/hedge"
	"causeway/kvstore"
)

// This file has the agent's side of the CA holders: discovery and calls.

// HoldersPrefix contains the data that CA holders publish for agents. Nodes may
// only read it.
const HoldersPrefix = kvstore.PrivatePrefix + "holders/"

const (
	// replicasPrefix has a leased key for each running holder, with its host:port.
	replicasPrefix = HoldersPrefix + "replicas/"
	// holderDialTimeout is short, so that a peer gets an error before it gives up.
	holderDialTimeout = 2 * time.Second
)

// errNoHolder means that no CA holder is registered.
var errNoHolder = errors.New("the CA holder (the controller, or clustermesh kvstore without Kubernetes) is not running")

// holders is an agent's copy of HoldersPrefix.
type holders struct {
	mu       sync.Mutex
	listed   bool
	replicas map[string]string
	rotation *rotation
	guests   map[string]Guest // by key
	// transit holds the addresses written by PublishTransit.
	transit []string
}

func (s *Service) watchHolders(ctx context.Context) error {
	h := &s.holders
	for batch := range s.Store.Watch(ctx, HoldersPrefix) {
		h.mu.Lock()
		if h.replicas == nil {
			h.replicas = map[string]string{}
		}
		changed := false
		for _, e := range batch.Events {
			switch gone := e.Kind == kvstore.EventDelete; {
			case h.applyTransit(e):
				changed = true
			case e.Key == rotationKey && gone:
				h.rotation = nil
			case e.Key == rotationKey:
				h.rotation = new(rotation)
				_ = json.Unmarshal(e.Value, h.rotation) // even with a bad value, the key means that a rotation is due
			case gone:
				delete(h.replicas, e.Key)
			case strings.HasPrefix(e.Key, replicasPrefix):
				h.replicas[e.Key] = string(e.Value)
			}
		}
		h.listed = h.listed || batch.Listed
		h.mu.Unlock()
		if changed && s.TransitChanged != nil {
			s.TransitChanged()
		}
	}
	return nil
}

func (h *holders) addresses() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := slices.Compact(slices.Sorted(maps.Values(h.replicas)))
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

func (h *holders) problems() (all []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.listed && len(h.replicas) == 0 {
		all = append(all, errNoHolder.Error()+
			": traffic is unaffected, but clusters cannot connect or disconnect, and certificates are not renewed")
	}
	if r := h.rotation; r != nil && r.Problem != "" {
		all = append(all, "a revoked node still knows the gossip keys, and rotating them is retried: "+r.Problem)
	}
	return all
}

// dialHolder connects to any CA holder, with the TLS server name given.
func (s *Service) dialHolder(ctx context.Context, name string) (*tls.Conn, error) {
	addresses := s.holders.addresses()
	if len(addresses) == 0 {
		return nil, errNoHolder
	}
	own, err := s.pinOwn()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, holderDialTimeout)
	defer cancel()
	type attempt struct {
		conn *tls.Conn
		err  error
	}
	attempts, ok := hedge.First(ctx, addresses, func(ctx context.Context, address string) (attempt, bool) {
		raw, err := s.dialFromNode(ctx, address)
		if err != nil {
			return attempt{err: err}, false
		}
		config := own.tls(address, s.Now)
		config.ServerName = name
		conn := tls.Client(raw, config)
		if err := conn.HandshakeContext(ctx); err != nil {
			raw.Close()
			return attempt{err: fmt.Errorf("%s: %w", address, err)}, false
		}
		return attempt{conn: conn}, true
	}, func(late attempt) { late.conn.Close() })
	last := attempts[len(attempts)-1]
	if !ok {
		return nil, fmt.Errorf("cannot reach the CA holder: %w", last.err)
	}
	return last.conn, nil
}

// dialFromNode connects from the node's address, which is the only one that a CA
// holder puts into the node's certificates.
func (s *Service) dialFromNode(ctx context.Context, address string) (net.Conn, error) {
	d := kvstore.NewDialer()
	if from := s.Address.Addr(); from.IsValid() {
		d.LocalAddr = &net.TCPAddr{IP: from.AsSlice()}
	}
	return d.DialContext(ctx, "tcp", address)
}

// askHolder calls a method of any CA holder.
func (s *Service) askHolder(ctx context.Context, method string, request any, receive func([]byte) error) error {
	conn, err := s.dialHolder(ctx, serverName(s.Self.Cluster))
	if err != nil {
		return err
	}
	l, err := over(conn, s.Self.Cluster)
	if err != nil {
		return err
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*joinTimeout)
	defer cancel()
	return callLocal(ctx, l, method, request, receive)
}

// SignServer has the CA holder sign a CSR for a server on this node. It returns
// the certificate and the CA's, as PEM. The certificate covers those of hosts that
// [Holder] allows.
func (s *Service) SignServer(ctx context.Context, request []byte, hosts []string) (cert, ca []byte, err error) {
	own, _, err := s.ownCredentials()
	if err != nil {
		return nil, nil, err
	}
	err = s.askHolder(ctx, methodSign, signCall{request, hosts}, into(&cert))
	return cert, certPEM(own.Raw), err
}
