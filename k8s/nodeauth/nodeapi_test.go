package nodeauth

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/identity/nodeapi"
	"causeway/identity/spiffe/svid"
	"causeway/internal/dev/testenv"
	"causeway/k8s"
	"causeway/k8s/internal/apitest"
	"causeway/kvstore/fake"
)

// nodeAPIBed is a real API server with the node API's objects in "default".
type nodeAPIBed struct {
	*testing.T
	*apitest.Server
	kube *NodeAPI
}

func (b nodeAPIBed) check(_ any, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func (b nodeAPIBed) until(what string, done func() bool) {
	b.Helper()
	testenv.Eventually(b, what, done)
}

func (b nodeAPIBed) pod(name, account, node string, annotations map[string]string) *corev1.Pod {
	b.Helper()
	pod, err := b.Client.CoreV1().Pods("default").Create(b.Context(), &corev1.Pod{
		Name: name, Annotations: annotations,
		Spec: corev1.PodSpec{NodeName: node, ServiceAccountName: account, Containers: []corev1.Container{{Name: "c", Image: "pause"}}},
	}, metav1.CreateOptions{})
	b.check(nil, err)
	return pod
}

// token returns a token of an account. pod may be nil.
func (b nodeAPIBed) token(account string, pod *corev1.Pod, audiences ...string) string {
	b.Helper()
	request := &authenticationv1.TokenRequest{Spec: authenticationv1.TokenRequestSpec{Audiences: audiences}}
	if pod != nil {
		request.Spec.BoundObjectRef = &authenticationv1.BoundObjectReference{
			APIVersion: "v1", Kind: "Pod", Name: pod.Name, UID: pod.UID,
		}
	}
	request, err := b.Client.CoreV1().ServiceAccounts("default").CreateToken(b.Context(), account, request,
		metav1.CreateOptions{})
	b.check(nil, err)
	return request.Status.Token
}

func (b nodeAPIBed) authenticate(ctx context.Context, token string) (string, error) {
	return b.kube.Authenticate(ctx, "agent", token)
}

// serve runs a controller's node API, and returns its signer for the token's node.
func (b nodeAPIBed) serve(token string) svid.Authority {
	log := slog.New(slog.DiscardHandler)
	etcd := fake.NewMemory()
	b.Cleanup(func() { etcd.Close() })
	issuer, err := svid.NewIssuer(svid.Config{
		TrustDomain: "east.mesh", TTL: time.Hour, Store: &svid.EtcdStore{Etcd: etcd, Cluster: "east"}, Etcd: etcd,
		JWT: svid.JWTConfig{Store: &svid.EtcdJWTStore{Etcd: etcd, Cluster: "east"}}, Log: log,
	})
	b.check(nil, err)
	b.check(nil, issuer.Sync(b.Context()))
	server, err := nodeapi.NewServer(nodeapi.ServerConfig{Authenticate: b.authenticate, Directory: b.kube, Log: log})
	b.check(nil, err)
	svid.Register(server, issuer, b.kube)
	l, err := nodeapi.Listen(b.Context(), netip.MustParseAddrPort("127.0.0.1:0"))
	b.check(nil, err)
	var serving sync.WaitGroup
	b.Cleanup(serving.Wait)
	serving.Go(func() { _ = server.Serve(b.Context(), l) })
	b.until("the replica is listed", func() bool { return server.Problem() == nil })
	client, err := nodeapi.NewClient(b.kube, b.Write(b.T, "node-token", token))
	b.check(nil, err)
	b.Cleanup(func() { client.Close() })
	return svid.Remote(client)
}

func TestNodeAPIAgainstAPIServer(t *testing.T) {
	testenv.Merge(t, testenv.Kubernetes)
	b := nodeAPIBed{T: t, Server: apitest.Start(t)}
	rc, err := k8s.RESTConfig(b.Kubeconfig(t, apitest.AdminToken), "", false)
	b.check(nil, err)
	b.kube, err = NewNodeAPI(rc, "default")
	b.check(nil, err)
	core := b.Client.CoreV1()
	ctx := t.Context()
	b.until("the namespace exists",
		func() bool { _, err := core.Namespaces().Get(ctx, "default", metav1.GetOptions{}); return err == nil })
	b.check(core.ConfigMaps("default").Create(ctx,
		&corev1.ConfigMap{Name: nodeapi.DirectoryName}, metav1.CreateOptions{}))
	for _, name := range []string{"agent", "web"} {
		b.check(core.ServiceAccounts("default").Create(ctx,
			&corev1.ServiceAccount{Name: name}, metav1.CreateOptions{}))
	}
	agent := b.pod("agent1", "agent", "node1", nil)
	web := b.pod("web", "web", "node1", nil)
	good := b.token("agent", agent, nodeapi.Audience)
	b.until("the token is accepted", func() bool { node, _ := b.authenticate(ctx, good); return node == "node1" })

	t.Run("DNS names", func(t *testing.T) { nodeAPIBed{t, b.Server, b.kube}.checkPodNames() })

	t.Run("node addresses", func(t *testing.T) {
		ip := netip.MustParseAddr("192.0.2.7")
		node := &corev1.Node{Name: "node7"}
		node.Status.Addresses = []corev1.NodeAddress{
			{Type: corev1.NodeHostName, Address: node.Name}, {Type: corev1.NodeInternalIP, Address: ip.String()},
		}
		b.check(core.Nodes().Create(ctx, node, metav1.CreateOptions{}))

		if got, err := b.kube.NodeAddresses(ctx); err != nil || len(got) != 1 || got[0] != ip {
			t.Errorf("got %v and %v, want %s", got, err, ip)
		}
	})

	t.Run("tokens", func(t *testing.T) {
		deleted := b.pod("agent2", "agent", "node2", nil)
		tokens := map[string]string{
			"not a token":          "nonsense",
			"a user's":             apitest.AdminToken,
			"the default audience": b.token("agent", agent),
			"unbound":              b.token("agent", nil, nodeapi.Audience),
			"another account":      b.token("web", web, nodeapi.Audience),
			"an unscheduled pod":   b.token("agent", b.pod("agent3", "agent", "", nil), nodeapi.Audience),
			"a replaced pod":       b.token("agent", deleted, nodeapi.Audience),
		}
		b.check(nil, core.Pods("default").Delete(ctx, deleted.Name, *metav1.NewDeleteOptions(0)))
		b.pod("agent2", "agent", "node3", nil)
		for name, token := range tokens {
			if node, err := b.authenticate(ctx, token); !errors.Is(err, nodeapi.ErrDenied) ||
				strings.Contains(err.Error(), token) {
				t.Errorf("%s: node %q, %v", name, node, err)
			}
		}
	})

	t.Run("a node gets SVIDs only for its own pods", func(t *testing.T) {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		b.check(nil, err)
		csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
		b.check(nil, err)
		signer := b.serve(good)
		sign := func(pod *corev1.Pod) ([]*x509.Certificate, error) {
			return signer.Sign(ctx, svid.Pod{
				Namespace: "default", Name: pod.Name, UID: string(pod.UID), ServiceAccount: "admin",
			}, csr)
		}
		signJWT := func(pod *corev1.Pod) (string, error) {
			return signer.SignJWT(ctx, svid.Pod{
				Namespace: "default", Name: pod.Name, UID: string(pod.UID), ServiceAccount: "admin",
			}, []string{"vault"})
		}
		token, err := signJWT(web)
		b.check(nil, err)
		if got, err := jwtsvid.ParseInsecure(token, []string{"vault"}); err != nil ||
			got.ID.Path() != "/ns/default/sa/web" {
			t.Errorf("its own pod's JWT-SVID: %v, %v", got, err)
		}
		chain, err := sign(web)
		b.check(nil, err)
		trust, err := signer.Trust(ctx)
		b.check(nil, err)
		if id, err := trust.Bundle.Verify(chain); id != "spiffe://east.mesh/ns/default/sa/web" || err != nil {
			t.Errorf("its own pod: %s, %v", id, err)
		}
		finished := b.pod("job", "web", "node1", nil)
		finished.Status.Phase = corev1.PodSucceeded
		b.check(core.Pods("default").UpdateStatus(ctx, finished, metav1.UpdateOptions{}))
		for name, pod := range map[string]*corev1.Pod{
			"on another node": b.pod("db", "web", "node2", nil),
			"unscheduled":     b.pod("pending", "web", "", nil),
			"a mirror pod":    b.pod("static", "web", "node1", map[string]string{corev1.MirrorPodAnnotationKey: "x"}),
			"finished":        finished,
			"another UID":     {ObjectMeta: metav1.ObjectMeta{Name: "web", UID: agent.UID}},
			"without a UID":   {ObjectMeta: metav1.ObjectMeta{Name: "web"}},
			"without a name":  {},
		} {
			if _, err := signJWT(pod); !errors.Is(err, svid.ErrDenied) {
				t.Errorf("%s, JWT-SVID: %v", name, err)
			}
			if _, err := sign(pod); !errors.Is(err, svid.ErrDenied) {
				t.Errorf("%s: %v", name, err)
			}
		}
	})

	t.Run("only one replica can create the CA", func(t *testing.T) {
		secret, err := core.Secrets("default").Create(ctx, &corev1.Secret{Name: "ca"},
			metav1.CreateOptions{})
		b.check(nil, err)
		b.check(nil, b.kube.PatchSecret(ctx, "ca", secret.ResourceVersion, "state", []byte("first")))
		conflict := b.kube.PatchSecret(ctx, "ca", secret.ResourceVersion, "state", []byte("second"))
		if secret, err := b.kube.Secret(ctx, "ca"); !apierrors.IsConflict(conflict) ||
			string(secret.Data["state"]) != "first" {
			t.Errorf("second write: %v; read: %q, %v", conflict, secret.Data, err)
		}
	})
}
