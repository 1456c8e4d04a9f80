package filter

import (
	"crypto/tls"
	"fmt"
	"sync"

	"causeway/lb/routing"
)

// certificates holds key pairs. Handshakes look them up by ID, so a renewal
// affects only new connections.
type certificates struct {
	mu    sync.RWMutex
	pairs map[routing.ID]func() (*tls.Certificate, error)
}

func (c *certificates) set(id routing.ID, row *routing.Certificate) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if row == nil {
		delete(c.pairs, id)
		return
	}

	if c.pairs == nil {
		c.pairs = map[routing.ID]func() (*tls.Certificate, error){}
	}

	// Parsing thousands of RSA keys would delay the proxy's start by seconds.
	c.pairs[id] = sync.OnceValues(func() (*tls.Certificate, error) {
		pair, err := tls.X509KeyPair([]byte(row.Chain), []byte(row.Key))
		if err != nil {
			return nil, fmt.Errorf("%s does not hold a certificate and its key", id)
		}
		return &pair, nil
	})
}

func (c *certificates) get(id routing.ID) (*tls.Certificate, error) {
	c.mu.RLock()
	pair := c.pairs[id]
	c.mu.RUnlock()
	if pair == nil {
		return nil, fmt.Errorf("the proxy has not received the certificate of %s", id)
	}
	return pair()
}

// choose returns the first certificate that suits the client's server name and
// algorithms, or else the first that exists, or nil.
func (c *certificates) choose(
	ids []routing.ID, hello *tls.ClientHelloInfo,
) (chosen *tls.Certificate) {
	for _, id := range ids {
		pair, err := c.get(id)
		if err != nil {
			continue
		}
		if len(ids) == 1 || hello.SupportsCertificate(pair) == nil {
			return pair
		}
		if chosen == nil {
			chosen = pair
		}
	}
	return chosen
}
