package svid

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"causeway/identity/nodeapi"
)

// Accounts knows where pods run.
type Accounts interface {
	// ServiceAccountOf returns a pod's ServiceAccount. The error wraps
	// [nodeapi.ErrDenied] unless the pod is scheduled on node.
	ServiceAccountOf(ctx context.Context, node, namespace, name, uid string) (string, error)
}

// Register serves an issuer on the node API. A node gets SVIDs only for its own
// pods.
func Register(server *nodeapi.Server, issuer *Issuer, accounts Accounts) {
	RegisterSignerServer(server, &service{issuer: issuer, accounts: accounts})
}

type service struct {
	UnimplementedSignerServer
	issuer   *Issuer
	accounts Accounts
}

func (s *service) Sign(ctx context.Context, r *SignRequest) (*SignResponse, error) {
	node := nodeapi.Node(ctx)
	account, err := s.accounts.ServiceAccountOf(ctx, node, r.Namespace, r.Name, r.Uid)
	var chain []*x509.Certificate
	if err == nil {
		chain, err = s.issuer.Sign(ctx, Pod{Namespace: r.Namespace, Name: r.Name, UID: r.Uid, ServiceAccount: account}, r.Csr)
	}
	switch {
	case errors.Is(err, nodeapi.ErrDenied), errors.Is(err, ErrDenied):
		s.issuer.cfg.Log.Warn("denied an SVID", "node", node, "reason", fmt.Sprintf("%.400s", err))
		return nil, status.Error(codes.PermissionDenied, err.Error())
	case err != nil:
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	s.issuer.cfg.Log.Debug("issued an SVID", "node", node, "pod", r.Namespace+"/"+r.Name, "id", chain[0].URIs[0], "serial", chain[0].SerialNumber)
	return &SignResponse{Chain: Concat(chain)}, nil
}

func (s *service) GetTrust(ctx context.Context, r *GetTrustRequest) (*GetTrustResponse, error) {
	t, err := s.issuer.Trust(ctx)
	digest, federation := encodeFederation(t.Federation, r.GetFederationDigest())
	names, omitted := s.issuer.namesOnNode(nodeapi.Node(ctx))
	return &GetTrustResponse{
		Jwt:        encodeJWTTrust(t),
		Federation: federation, FederationDigest: digest, NameDigests: names, OmittedNames: omitted,
		TrustDomain: t.Bundle.Domain, Roots: Concat(t.Bundle.Roots), TtlSeconds: int64(t.TTL / time.Second),
		Expires: max(t.Expires.Unix(), 0), Rotating: t.Rotating, Switch: max(t.Switch.Unix(), 0), Problem: t.Problem,
		RenewalProblem: t.RenewalProblem,
	}, err
}

// Remote returns the controller's issuer as an agent sees it.
func Remote(conn grpc.ClientConnInterface) Authority {
	return remote{client: NewSignerClient(conn), federation: &federationCache{}}
}

type remote struct {
	client     SignerClient
	federation *federationCache
}

func (r remote) Sign(ctx context.Context, pod Pod, csr []byte) ([]*x509.Certificate, error) {
	response, err := r.client.Sign(ctx, &SignRequest{Namespace: pod.Namespace, Name: pod.Name, Uid: pod.UID, Csr: csr})
	if err != nil {
		return nil, fromStatus(err)
	}
	return x509.ParseCertificates(response.Chain)
}

func (r remote) Trust(ctx context.Context) (Trust, error) {
	known := r.federation.load()
	response, err := r.client.GetTrust(ctx, &GetTrustRequest{FederationDigest: known.digest})
	if err != nil {
		return Trust{}, fromStatus(err)
	}
	federation, err := r.federation.update(known, response)
	if err != nil {
		return Trust{}, err
	}
	roots, err := x509.ParseCertificates(response.Roots)
	t := Trust{
		Federation: federation, NameDigests: response.NameDigests, OmittedNames: response.OmittedNames,
		Bundle: Bundle{Domain: response.TrustDomain, Roots: roots}, TTL: time.Duration(response.TtlSeconds) * time.Second,
		Expires: unixTime(response.Expires), Rotating: response.Rotating, Switch: unixTime(response.Switch), Problem: response.Problem,
		RenewalProblem: response.RenewalProblem,
	}
	return t, errors.Join(err, response.Jwt.addTo(&t))
}

func fromStatus(err error) error {
	s := status.Convert(err)
	if s.Code() == codes.PermissionDenied {
		_, reason, _ := strings.Cut(s.Message(), "denied: ")
		return fmt.Errorf("%w: %s", ErrDenied, reason)
	}
	if s.Code() == codes.Unimplemented {
		return errors.New("no SVIDs are issued: the controller or clustermesh kvstore runs without --trust-domain")
	}
	return fmt.Errorf("controller: %s", s.Message())
}

func unixTime(seconds int64) time.Time {
	if seconds == 0 {
		return time.Time{}
	}
	return time.Unix(seconds, 0).UTC()
}
