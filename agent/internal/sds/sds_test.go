package sds

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"log/slog"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	secretv3 "github.com/envoyproxy/go-control-plane/envoy/service/secret/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"github.com/spiffe/go-spiffe/v2/proto/spiffe/workload"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	"causeway/internal/dev/testenv"
)

const (
	webID = "spiffe://east.mesh/ns/shop/sa/web"
	west  = "spiffe://west.mesh"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func newCertificate() (cert, key []byte) {
	private := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{}
	return must(x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)),
		must(x509.MarshalPKCS8PrivateKey(private))
}

func newIdentity() *workload.X509SVIDResponse {
	own := &workload.X509SVID{SpiffeId: webID}
	own.X509Svid, own.X509SvidKey = newCertificate()
	own.Bundle, _ = newCertificate()
	peer, _ := newCertificate()
	return &workload.X509SVIDResponse{Svids: []*workload.X509SVID{own}, FederatedBundles: map[string][]byte{west: peer}}
}

func envoy() *corev3.Node {
	return &corev3.Node{UserAgentVersionType: &corev3.Node_UserAgentBuildVersion{
		UserAgentBuildVersion: &corev3.BuildVersion{Version: &typev3.SemanticVersion{MajorNumber: 1, MinorNumber: 36}},
	}}
}

// agent serves one identity on loopback.
type agent struct {
	secretv3.SecretDiscoveryServiceClient
	mu      sync.Mutex
	current *workload.X509SVIDResponse
	changed chan struct{}
}

func newAgent(t *testing.T, x *workload.X509SVIDResponse) *agent {
	a := &agent{current: x, changed: make(chan struct{})}
	server := grpc.NewServer(grpc.WaitForHandlers(true))
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	Register(server, func(context.Context) (Update, error) {
		a.mu.Lock()
		defer a.mu.Unlock()
		return Update{X509: a.current, Changed: a.changed, Valid: time.Hour}, nil
	}, slog.New(slog.DiscardHandler))
	go func() { _ = server.Serve(l) }()
	t.Cleanup(server.Stop)
	conn := must(grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { conn.Close() })
	a.SecretDiscoveryServiceClient = secretv3.NewSecretDiscoveryServiceClient(conn)
	return a
}

func (a *agent) set(x *workload.X509SVIDResponse) {
	a.mu.Lock()
	defer a.mu.Unlock()
	close(a.changed)
	a.current = x
	a.changed = make(chan struct{})
}

// only returns a response's secret, after the checks that Envoy makes of it.
func only(t *testing.T, r *discoveryv3.DiscoveryResponse, name string) *tlsv3.Secret {
	t.Helper()
	if len(r.Resources) != 1 || r.TypeUrl != r.Resources[0].TypeUrl {
		t.Fatalf("%d resources of the type %s", len(r.Resources), r.TypeUrl)
	}
	secret := must(r.Resources[0].UnmarshalNew()).(*tlsv3.Secret)
	if err := testenv.ValidateEnvoy(secret); err != nil || secret.Name != name {
		t.Fatalf("secret %q, want %q: %v", secret.Name, name, err)
	}
	return secret
}

func holds(source *corev3.DataSource, der []byte) bool {
	block, rest := pem.Decode(source.GetInlineBytes())
	return block != nil && len(rest) == 0 && bytes.Equal(block.Bytes, der)
}

func TestResourceNames(t *testing.T) {
	x := newIdentity()
	a := newAgent(t, x)
	roots := map[string][]byte{"east.mesh": x.Svids[0].Bundle, "west.mesh": x.FederatedBundles[west]}
	fetch := func(node *corev3.Node, names ...string) (*discoveryv3.DiscoveryResponse, error) {
		return a.FetchSecrets(t.Context(), &discoveryv3.DiscoveryRequest{Node: node, ResourceNames: names})
	}
	for _, name := range []string{"default", webID} {
		c := only(t, must(fetch(envoy(), name)), name).GetTlsCertificate()
		_, err := tls.X509KeyPair(c.CertificateChain.GetInlineBytes(), c.PrivateKey.GetInlineBytes())
		if err != nil || !holds(c.CertificateChain, x.Svids[0].X509Svid) {
			t.Errorf("%s is not the caller's SVID: %v", name, err)
		}
	}
	optedOut := envoy()
	optedOut.Metadata = must(structpb.NewStruct(map[string]any{"disable_spiffe_cert_validation": true}))
	for _, tc := range []struct {
		node *corev3.Node
		name string
		want []string
	}{
		{envoy(), "ROOTCA", []string{"east.mesh"}},
		{envoy(), west, []string{"west.mesh"}},
		{envoy(), "ALL", []string{"east.mesh", "west.mesh"}},
		{optedOut, "ALL", []string{"east.mesh", "west.mesh"}},
	} {
		var config tlsv3.SPIFFECertValidatorConfig
		custom := only(t, must(fetch(tc.node, tc.name)), tc.name).GetValidationContext().GetCustomValidatorConfig()
		must(0, custom.GetTypedConfig().UnmarshalTo(&config))
		same := func(d *tlsv3.SPIFFECertValidatorConfig_TrustDomain, want string) bool {
			return d.Name == want && holds(d.TrustBundle, roots[want])
		}
		if !slices.EqualFunc(config.TrustDomains, tc.want, same) {
			t.Errorf("%s has %v, want %v", tc.name, config.TrustDomains, tc.want)
		}
	}
	for _, node := range []*corev3.Node{nil, optedOut} {
		if !holds(only(t, must(fetch(node, "ROOTCA")), "ROOTCA").GetValidationContext().TrustedCa, roots["east.mesh"]) {
			t.Error("without the validator, ROOTCA is not the caller's bundle")
		}
	}
	if all := must(fetch(envoy())).Resources; len(all) != 3 {
		t.Errorf("a wildcard request got %d secrets", len(all))
	}
	for name, want := range map[string]codes.Code{
		"spiffe://east.mesh/ns/shop/sa/db": codes.PermissionDenied, "rootca": codes.InvalidArgument,
	} {
		if _, err := fetch(envoy(), "default", name); status.Code(err) != want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestStreamPushesTheFirstSVIDAndRotations(t *testing.T) {
	a := newAgent(t, nil)
	stream := must(a.StreamSecrets(t.Context()))
	request := &discoveryv3.DiscoveryRequest{Node: envoy(), TypeUrl: secretType, ResourceNames: []string{"default"}}
	for range 3 {
		must(0, stream.Send(request))
		x := newIdentity()
		a.set(x)
		r := must(stream.Recv())
		if !holds(only(t, r, "default").GetTlsCertificate().CertificateChain, x.Svids[0].X509Svid) {
			t.Fatal("the response is not the new SVID")
		}
		request = &discoveryv3.DiscoveryRequest{
			TypeUrl: secretType, ResourceNames: []string{"default"}, VersionInfo: r.VersionInfo, ResponseNonce: r.Nonce,
		}
	}
}

func TestRemovedDomainIsNoLongerTrusted(t *testing.T) {
	x := newIdentity()
	a := newAgent(t, x)
	stream := must(a.StreamSecrets(t.Context()))
	must(0, stream.Send(&discoveryv3.DiscoveryRequest{Node: envoy(), ResourceNames: []string{west}}))
	only(t, must(stream.Recv()), west)
	a.set(&workload.X509SVIDResponse{Svids: x.Svids})
	v := only(t, must(stream.Recv()), west).GetValidationContext()
	if v.CustomValidatorConfig != nil || len(v.VerifyCertificateHash) != 1 ||
		holds(v.TrustedCa, x.FederatedBundles[west]) {
		t.Errorf("after the removal: %v", v)
	}
}

func TestWhichRequestsGetAResponse(t *testing.T) {
	var sub subscription
	x := newIdentity()
	peersChanged := proto.CloneOf(x)
	peersChanged.FederatedBundles = nil
	rotated := newIdentity()
	rejection := status.New(codes.InvalidArgument, "bad key").Proto()
	svid := []string{"default"}
	both := []string{"default", "ROOTCA"}
	for _, step := range []struct {
		what    string
		request *discoveryv3.DiscoveryRequest
		x       *workload.X509SVIDResponse
		secrets int
	}{
		{"a reconnect", &discoveryv3.DiscoveryRequest{ResourceNames: svid, ResponseNonce: "7"}, x, 1},
		{"an ACK", &discoveryv3.DiscoveryRequest{ResourceNames: svid, ResponseNonce: "1"}, x, 0},
		{"a change to other secrets", nil, peersChanged, 0},
		{"a rotation", nil, rotated, 1},
		{"a stale nonce", &discoveryv3.DiscoveryRequest{ResourceNames: both, ResponseNonce: "1"}, rotated, 0},
		{"a NACK", &discoveryv3.DiscoveryRequest{ResourceNames: svid, ResponseNonce: "2", ErrorDetail: rejection},
			rotated, 0},
		{"a rotation after a NACK", nil, x, 1},
		{"another name", &discoveryv3.DiscoveryRequest{ResourceNames: both, ResponseNonce: "3"}, x, 2},
		{"unsubscribing", &discoveryv3.DiscoveryRequest{ResponseNonce: "4"}, rotated, 0},
		{"subscribing again", &discoveryv3.DiscoveryRequest{ResourceNames: both, ResponseNonce: "4"}, x, 2},
	} {
		if step.request != nil {
			must(0, sub.accept(step.request))
		}
		if got := len(must(sub.next(step.x)).GetResources()); got != step.secrets {
			t.Fatalf("%s: %d secrets were sent, want %d", step.what, got, step.secrets)
		}
	}
	if err := sub.accept(&discoveryv3.DiscoveryRequest{TypeUrl: "cluster"}); status.Code(err) != codes.InvalidArgument {
		t.Errorf("another type: %v", err)
	}
}
