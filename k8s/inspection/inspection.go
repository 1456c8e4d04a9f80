// Package inspection gives TLS inspection its Kubernetes objects: policies, their
// Secrets and CA, and the trust bundles of namespaces.
package inspection

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"

	"causeway/identity/spiffe/upstream"
	"causeway/k8s"
	"causeway/policy"
	"causeway/policy/inspection"
)

// Config configures the controller's part of TLS inspection.
type Config struct {
	// Cluster is the cluster's name, which selectors can match.
	Cluster string
	// Namespace is Causeway's. It has the root CA.
	Namespace string
	// CASecret names a Secret there that supplies the CA. Upstream selects the
	// intermediate in the root's Secret. Without either, a root is generated.
	CASecret string
	Upstream bool
	Log      *slog.Logger
}

// Inspection decides from the API server's objects which keys a node may have,
// and publishes the root's bundle. It gets only the Secrets that policies refer
// to, so it needs no permission to list them.
type Inspection struct {
	cfg     Config
	core    rest.Interface
	dynamic dynamic.Interface
	watched inspectionCache

	mu     sync.Mutex
	recent map[string]*cachedRead
}

// cachedRead lets requests from many nodes share one API server request.
type cachedRead struct {
	at   time.Time
	read func() ([]byte, error)
}

const (
	readCacheTTL             = time.Second
	inspectionRequestTimeout = 10 * time.Second
)

// New returns a provider that fails until Run has listed the policies.
func New(rc *rest.Config, cfg Config) (*Inspection, error) {
	rc = rest.CopyConfig(rc)
	rc.QPS = -1 // The node API limits each caller.
	rc.ContentType = runtime.ContentTypeJSON
	rc.AcceptContentTypes = runtime.ContentTypeJSON
	core, errCore := k8s.CoreClient(rc)
	client, errDynamic := dynamic.NewForConfig(rc)
	in := &Inspection{cfg: cfg, core: core, dynamic: client, recent: map[string]*cachedRead{}}
	in.watched.init(cfg.Cluster)
	return in, errors.Join(errCore, errDynamic)
}

// Run watches policies and namespaces, and keeps the bundles up to date, until
// ctx ends.
func (in *Inspection) Run(ctx context.Context) {
	ctx = klog.NewContext(ctx, logr.Discard()) // Keys reports failures.
	var tasks sync.WaitGroup
	for _, kind := range in.watched.kinds {
		tasks.Go(func() { kind.run(ctx, in.dynamic, in.core) })
	}
	tasks.Go(func() { in.publishBundles(ctx) })
	tasks.Wait()
}

// Keys returns the keys of the policies that select a pod on a node.
func (in *Inspection) Keys(ctx context.Context, node string, request inspection.Request) (inspection.Response, error) {
	policies, err := in.watched.policies()
	if err != nil {
		return inspection.Response{}, err
	}
	pods, err := in.podsOn(ctx, node)
	if err != nil {
		return inspection.Response{}, err
	}
	var rules []*policy.Inspection
	for _, p := range policies {
		rules = append(rules, inspection.RulesFor(p, pods)...)
	}
	return inspection.Provide(ctx, inspectionObjects{in}, node, rules, request, time.Now())
}

func (in *Inspection) podsOn(ctx context.Context, node string) (all []policy.End, err error) {
	var list corev1.PodList
	// The API server's cache has an index by node, and etcd has none.
	err = in.core.Get().Resource("pods").Param("resourceVersion", "0").
		Param("fieldSelector", fields.OneTermEqualSelector("spec.nodeName", node).String()).Do(ctx).Into(&list)
	if err != nil {
		return nil, fmt.Errorf("listing the pods of node %s: %w", node, err)
	}
	for i := range list.Items {
		pod := &list.Items[i]
		// A kubelet can create mirror pods with any labels, in any namespace.
		_, mirror := pod.Annotations[corev1.MirrorPodAnnotationKey]
		if mirror || pod.Spec.HostNetwork || pod.Status.Phase == corev1.PodSucceeded ||
			pod.Status.Phase == corev1.PodFailed {
			continue
		}
		labels := k8s.SelectableLabels(pod)
		if namespace, known := in.watched.namespace(pod.Namespace); known {
			all = append(all, policy.End{
				Kind: policy.Pod, Cluster: in.cfg.Cluster, Labels: labels, Namespace: namespace,
			})
		}
	}
	return all, nil
}

// get decodes an object or list that is at most readCacheTTL old.
func (in *Inspection) get(path string, into any) error {
	in.mu.Lock()
	maps.DeleteFunc(in.recent, func(_ string, r *cachedRead) bool { return time.Since(r.at) > readCacheTTL })
	r := in.recent[path]
	if r == nil {
		r = &cachedRead{time.Now(), sync.OnceValues(func() ([]byte, error) {
			// The request is shared, so one caller must not cancel it.
			ctx, cancel := context.WithTimeout(context.Background(), inspectionRequestTimeout)
			defer cancel()
			return in.core.Get().AbsPath(path).DoRaw(ctx)
		})}
		in.recent[path] = r
	}
	in.mu.Unlock()
	text, err := r.read()
	if err == nil && json.Unmarshal(text, into) != nil {
		return fmt.Errorf("the API server's response for %s is invalid", path)
	}
	return err
}

func secretPath(namespace, name string) string {
	return "/api/v1/namespaces/" + namespace + "/secrets/" + name
}

// inspectionObjects implements inspection.Objects.
type inspectionObjects struct{ *Inspection }

func (in inspectionObjects) Secret(_ context.Context, namespace, name string) (map[string][]byte, error) {
	if namespace == in.cfg.Namespace {
		return nil, inspection.Rejection("policies cannot use Secrets in Causeway's namespace, which holds its CAs")
	}
	var secret corev1.Secret
	switch err := in.get(secretPath(namespace, name), &secret); {
	case apierrors.IsNotFound(err):
		return nil, inspection.ErrNotFound
	case err != nil:
		return nil, err
	case secret.Type == corev1.SecretTypeServiceAccountToken, secret.Type == corev1.SecretTypeBootstrapToken:
		return nil, inspection.Rejection("policies cannot use Secrets of type " + string(secret.Type))
	}
	return secret.Data, nil
}

func (in inspectionObjects) Grants(_ context.Context, namespace string) (all []inspection.Grant, err error) {
	var list struct {
		Items []struct{ Spec inspection.Grant }
	}
	for _, version := range []string{"v1beta1", "v1"} {
		err = in.get("/apis/gateway.networking.k8s.io/"+version+"/namespaces/"+namespace+"/referencegrants",
			&list)
		if !apierrors.IsNotFound(err) {
			break
		}
	}
	if apierrors.IsNotFound(err) {
		return nil, inspection.Rejection("it needs a ReferenceGrant, and Gateway API's CRD for those is not installed: " +
			"run clustermesh upgrade, or upgrade the Helm release")
	}
	for _, item := range list.Items {
		all = append(all, item.Spec)
	}
	return all, err
}

// Root fills in the Secret that the installation has created. Of several
// replicas one succeeds, and the others read its root on their next attempt.
func (in inspectionObjects) Root(ctx context.Context) (*inspection.Root, error) {
	if in.cfg.CASecret != "" {
		return in.secretRoot()
	}
	var secret corev1.Secret
	switch err := in.get(secretPath(in.cfg.Namespace, inspection.RootName), &secret); {
	case apierrors.IsNotFound(err):
		return nil, inspection.Rejection("Secret " + in.cfg.Namespace + "/" + inspection.RootName +
			" does not exist: run clustermesh upgrade, or upgrade the Helm release")
	case err != nil:
		return nil, err
	case in.cfg.Upstream:
		return upstreamRoot(secret.Data, time.Now())
	case len(secret.Data) > 1, len(secret.Data) == 1 && secret.Data[upstream.StoreItem] == nil:
		return inspection.ParseRoot(secret.Data[corev1.TLSCertKey], secret.Data[corev1.TLSPrivateKeyKey])
	}
	cert, key, err := inspection.NewRoot(in.cfg.Cluster, time.Now())
	if err != nil {
		return nil, err
	}
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]string{"resourceVersion": secret.ResourceVersion},
		"data":     map[string][]byte{corev1.TLSCertKey: cert, corev1.TLSPrivateKeyKey: key},
	})
	if err == nil {
		err = in.core.Patch(types.MergePatchType).AbsPath(secretPath(in.cfg.Namespace, inspection.RootName)).
			Body(patch).Do(ctx).Error()
	}
	in.mu.Lock()
	delete(in.recent, secretPath(in.cfg.Namespace, inspection.RootName))
	in.mu.Unlock()
	if err != nil {
		return nil, fmt.Errorf("storing the inspection root: %w", err)
	}
	in.cfg.Log.Info("created the root CA for TLS inspection", "secret", in.cfg.Namespace+"/"+inspection.RootName)
	return inspection.ParseRoot(cert, key)
}
