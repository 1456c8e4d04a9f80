package nodecreds

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"causeway/identity/nodeapi"
	"causeway/identity/pki"
)

// Machine is how a node without Kubernetes reaches the node API. It is an [Issuer].
type Machine struct {
	Cluster string
	// Endpoints are the node API's addresses, as host:port.
	Endpoints []string
	Files     Files
	TokenFile string
	// Token, if set, is used instead of TokenFile.
	Token string
}

// Connect returns a client that presents the node's certificate.
func (m Machine) Connect() (*nodeapi.Client, error) {
	return m.connectAs(m.Files.CA(), m.Files.pair, "")
}

func (m Machine) connectAs(caFile string, pair func() (tls.Certificate, error), token string) (*nodeapi.Client, error) {
	ca, err := readCA(caFile)
	if err != nil {
		return nil, err
	}
	config := m.pinned(pki.FingerprintOf(ca))
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		cert, err := pair()
		return &cert, err
	}
	return nodeapi.NewDirectClient(m.Endpoints, config, token)
}

// pinned accepts only the node API's certificate from the CA with a fingerprint.
func (m Machine) pinned(ca pki.Fingerprint) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: serverName(m.Cluster),
		InsecureSkipVerify: true, // VerifyConnection replaces it.
		VerifyConnection: func(state tls.ConnectionState) error {
			chain := state.PeerCertificates
			i := slices.IndexFunc(chain, func(c *x509.Certificate) bool { return pki.FingerprintOf(c) == ca })
			if i < 0 || chain[0].Subject.CommonName != serverUser {
				return fmt.Errorf("the server does not have the CA %.16s… of this node's certificate or join token", ca)
			}
			roots := x509.NewCertPool()
			roots.AddCert(chain[i])
			_, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, DNSName: serverName(m.Cluster)})
			return err
		},
	}
}

// Issue renews the node's certificate. If it has none, or that fails, it uses the
// join token, if there is one.
func (m Machine) Issue(ctx context.Context, r Request) (Response, error) {
	var renewal error
	if m.Files.Exist() {
		var response Response
		response, renewal = issueOnce(ctx, m.Connect, r)
		if renewal == nil {
			return response, nil
		}
	}
	token, err := m.token(r.Node)
	switch {
	case errors.Is(err, fs.ErrNotExist) && renewal != nil:
		return Response{}, renewal
	case err != nil:
		return Response{}, errors.Join(renewal, err)
	}
	response, err := issueOnce(ctx, func() (*nodeapi.Client, error) {
		return nodeapi.NewDirectClient(m.Endpoints, m.pinned(token.ca), token.bearer(r.Node))
	}, r)
	if errors.Is(err, nodeapi.ErrDenied) && renewal != nil {
		// The file usually holds the spent token of the first join.
		return Response{}, fmt.Errorf("%w (and the join token was rejected: %v)", renewal, err)
	}
	return response, err
}

// CheckToken returns why the node could not join with its token file.
func (m Machine) CheckToken(node string) error {
	_, err := m.token(node)
	return err
}

func (m Machine) token(node string) (joinToken, error) {
	if m.Token != "" {
		return parseToken(m.Token)
	}
	text, err := os.ReadFile(m.TokenFile)
	if err != nil {
		return joinToken{}, fmt.Errorf("this node needs a join token: %w: write the output of \"clustermesh node token %s\" to that file", err, node)
	}
	token, err := parseToken(string(text))
	switch {
	case err != nil:
		return token, fmt.Errorf("%s: %w", m.TokenFile, err)
	case token.node != node && !token.reusable:
		return token, fmt.Errorf("%s: the join token is for node %s, but this is node %s", m.TokenFile, token.node, node)
	}
	return token, nil
}

// Migration is an [Issuer] that trades the shared certificate for the node's own.
type Migration struct {
	Machine
	CAFile, CertFile, KeyFile string
}

// Issue implements [Issuer].
func (m Migration) Issue(ctx context.Context, r Request) (Response, error) {
	return issueOnce(ctx, func() (*nodeapi.Client, error) {
		return m.connectAs(m.CAFile, func() (tls.Certificate, error) { return tls.LoadX509KeyPair(m.CertFile, m.KeyFile) }, migratePrefix+r.Node)
	}, r)
}

func issueOnce(ctx context.Context, connect func() (*nodeapi.Client, error), r Request) (Response, error) {
	conn, err := connect()
	if err != nil {
		return Response{}, err
	}
	defer conn.Close()
	return Client{conn}.Issue(ctx, r)
}
