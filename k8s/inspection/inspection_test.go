package inspection

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv"
	"causeway/k8s/internal/apitest"
	"causeway/policy/inspection"
)

// keyCluster is an API server with one key provider.
type keyCluster struct {
	*testing.T
	*apitest.Server
	provider *Inspection
	public   []byte
}

func (c keyCluster) eventually(what, want string, get func() string) {
	c.Helper()
	if !testenv.Poll(time.Minute, func() bool { return get() == want }) {
		c.Fatalf("%s:\n got %s\nwant %s", what, get(), want)
	}
}

// put applies an object, and waits for its CRD if it has one. The path ends in its name.
func (c keyCluster) put(path, apiVersion, kind, metadata, fields string) {
	c.Helper()
	name := path[strings.LastIndex(path, "/")+1:]
	body, err := yaml.YAMLToJSON(fmt.Appendf(nil, "{apiVersion: %s, kind: %s, metadata: {name: %s, %s}, %s}",
		apiVersion, kind, name, metadata, fields))
	if err != nil {
		c.Fatal(err)
	}
	prefix := "/apis/"
	if apiVersion == "v1" {
		prefix = "/api/"
	}
	c.eventually("applying "+path, "<nil>", func() string {
		return fmt.Sprint(c.Client.CoreV1().RESTClient().Patch(types.ApplyPatchType).AbsPath(prefix+apiVersion+
			"/"+path).Param("fieldManager", "test").Body(body).Do(c.Context()).Error())
	})
}

func (c keyCluster) crd(group, version, kind, plural, scope string) {
	c.put("customresourcedefinitions/"+plural+"."+group, "apiextensions.k8s.io/v1", "CustomResourceDefinition",
		"annotations: {api-approved.kubernetes.io: unapproved}",
		fmt.Sprintf(`spec: {group: %s, scope: %s, names: {kind: %s, plural: %s}, versions: [{name: %s, served: true, storage: true,
  schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}`,
			group, scope, kind, plural, version))
}

func (c keyCluster) pod(namespace, name, node, metadata string) {
	c.put("namespaces/"+namespace+"/pods/"+name, "v1", "Pod", "labels: {app: app}, "+metadata,
		"spec: {nodeName: "+node+", containers: [{name: a, image: a}]}")
}

func (c keyCluster) secret(namespace, name string) {
	c.put("namespaces/"+namespace+"/secrets/"+name, "v1", "Secret", "", "stringData: {value: value-of-"+name+"}")
}

func inspectionSpec(selector, name string, secrets ...string) string {
	var headers []string
	for _, s := range secrets {
		headers = append(headers, "{name: a, secret: {"+s+"}}")
	}
	return fmt.Sprintf(`spec: {endpointSelector: {matchLabels: {%s}}, egress: [{toPorts: [{ports: [{port: "443"}], serverNames: [%s],
  rules: {http: [{headerMatches: [%s]}]}}]}]}`, selector, name, strings.Join(headers, ", "))
}

// wantKeys waits until a node gets exactly these values, problems and names.
func (c keyCluster) wantKeys(node string, want ...string) {
	c.Helper()
	slices.Sort(want)
	c.eventually("keys of "+node, strings.Join(want, "; "), func() string {
		r, err := c.provider.Keys(c.Context(), node, inspection.Request{PublicKey: c.public})
		if err != nil {
			return err.Error()
		}
		var got []string
		for _, s := range r.Secrets {
			got = append(got, string(s.Value)+s.Problem)
		}
		if ca, err := x509.ParseCertificate(r.Certificate); err == nil {
			got = append(got, ca.PermittedDNSDomains...)
		}
		slices.Sort(got)
		return strings.Join(got, "; ")
	})
}

func (c keyCluster) wantBundles(namespaces string) {
	c.Helper()
	c.eventually("bundles", namespaces, func() string {
		root, errRoot := c.Client.CoreV1().Secrets("system").Get(c.Context(), inspection.RootName, metav1.GetOptions{})
		list, err := c.Client.CoreV1().ConfigMaps("").List(c.Context(), metav1.ListOptions{
			FieldSelector: "metadata.name=" + inspection.BundleName,
		})
		if err != nil || errRoot != nil {
			return fmt.Sprint(err, errRoot)
		}
		var got []string
		for _, m := range list.Items {
			if len(m.Data) == 1 && m.Data["ca.crt"] == string(root.Data["tls.crt"]) {
				got = append(got, m.Namespace)
			}
		}
		return strings.Join(got, " ")
	})
}

func TestInspectionKeysOfNodes(t *testing.T) {
	testenv.Merge(t, testenv.Policy)
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	c := keyCluster{T: t, Server: apitest.Start(t)}
	c.public, _ = x509.MarshalPKIXPublicKey(key.Public())
	var err error
	c.provider, err = New(&rest.Config{
		Host: "https://" + c.Address, BearerToken: apitest.AdminToken,
		CAFile: c.File("ca.crt"),
	},
		Config{Cluster: "east", Namespace: "system", Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.provider.Keys(t.Context(), "node1", inspection.Request{}); err == nil {
		t.Error("a replica without policies takes a node's keys away")
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { c.provider.Run(ctx); close(done) }()
	defer func() { stop(); <-done }()
	c.wantKeys("node1")

	c.crd("cilium.io", "v2", "CiliumNetworkPolicy", "ciliumnetworkpolicies", "Namespaced")
	c.crd("cilium.io", "v2", "CiliumClusterwideNetworkPolicy", "ciliumclusterwidenetworkpolicies", "Cluster")
	for name, labels := range map[string]string{"system": "", "shop": "", "keys": "", "web": "labels: {team: web}"} {
		c.put("namespaces/"+name, "v1", "Namespace", labels, "")
	}
	c.put("namespaces/system/secrets/"+inspection.RootName, "v1", "Secret", "", "")
	c.secret("shop", "own")
	c.secret("keys", "granted")
	const annotated = `annotations: {causeway.io/tls-inspection: "true"`
	policy := func(name, metadata, spec string) {
		c.put("namespaces/shop/ciliumnetworkpolicies/"+name, "cilium.io/v2", "CiliumNetworkPolicy", metadata, spec)
	}
	policy("app", annotated+"}", inspectionSpec("app: app", "api.example", "name: own",
		"namespace: keys, name: granted", "namespace: system, name: "+inspection.RootName))
	policy("other-pods", annotated+"}", inspectionSpec("app: other", "other.example", "name: absent"))
	policy("audited", annotated+`, causeway.io/audit: "true"}`,
		inspectionSpec("app: app", "audited.example", "name: absent"))
	c.wantBundles("shop")

	c.pod("web", "same-labels", "node2", "")
	c.pod("shop", "static", "node2", "annotations: {kubernetes.io/config.mirror: a}")
	c.pod("shop", "app", "node1", "")
	const noCRD = "it needs a ReferenceGrant, and Gateway API's CRD for those is not installed: " +
		"run clustermesh upgrade, or upgrade the Helm release"
	c.wantKeys("node1", "api.example", "value-of-own", noCRD, noCRD)
	c.wantKeys("node2")

	c.crd("gateway.networking.k8s.io", "v1beta1", "ReferenceGrant", "referencegrants", "Namespaced")
	for _, namespace := range []string{"keys", "system"} {
		c.put("namespaces/"+namespace+"/referencegrants/shop", "gateway.networking.k8s.io/v1beta1",
			"ReferenceGrant", "",
			`spec: {from: [{group: cilium.io, kind: CiliumNetworkPolicy, namespace: shop}], to: [{group: "", kind: Secret}]}`)
	}
	c.wantKeys("node1", "api.example", "value-of-own", "value-of-granted",
		"policies cannot use Secrets in Causeway's namespace, which holds its CAs")

	c.put("ciliumclusterwidenetworkpolicies/web", "cilium.io/v2", "CiliumClusterwideNetworkPolicy", annotated+"}",
		inspectionSpec("io.cilium.k8s.namespace.labels.team: web", `"*.cdn.example"`, "namespace: keys, name: granted"))
	c.wantKeys("node2", "cdn.example",
		"no ReferenceGrant in namespace keys allows references from CiliumClusterwideNetworkPolicy: create one there "+
			`with the spec {from: [{group: cilium.io, kind: CiliumClusterwideNetworkPolicy, namespace: "keys"}], `+
			`to: [{group: "", kind: Secret, name: "granted"}]}`)
	c.wantBundles("shop web")

	if err := c.Client.CoreV1().Pods("shop").Delete(t.Context(), "app", *metav1.NewDeleteOptions(0)); err != nil {
		t.Fatal(err)
	}
	c.wantKeys("node1")
}
