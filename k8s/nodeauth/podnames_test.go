package nodeauth

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/mcs-api/config/crd"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"
)

func TestPodNamesAreThoseOfSelectingServices(t *testing.T) {
	web := map[string]string{"app": "web"}
	names := (&NodeAPI{}).PodNames("cluster.local")
	service := func(namespace, name string, created int64, selector map[string]string) any {
		return &corev1.Service{
			Namespace: namespace, Name: name, CreationTimestamp: metav1.Unix(created, 0),
			Spec: corev1.ServiceSpec{Selector: selector},
		}
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	check(names.pods.Replace([]any{&corev1.Pod{
		Namespace: "shop", Name: "web-0", UID: "1", Labels: web,
		Spec: corev1.PodSpec{NodeName: "node1"},
	}}, "1"))
	if _, err := names.NamesOf("shop", "web-0", "1"); err == nil {
		t.Error("a pod has names before the Services are listed")
	}
	check(names.services.Replace([]any{
		service("shop", "web", 1, web), service("bank", "web", 1, web), service("shop", "manual", 1, nil),
		service("shop", "db", 1, map[string]string{"app": "db"}),
	}, "1"))
	if _, err := names.NamesOf("shop", "web-0", "1"); err == nil {
		t.Error("a pod has names before the ServiceExports are listed")
	}
	check(names.exports.Replace(nil, "1"))
	want := []string{"web.shop.svc.cluster.local", "web.shop.svc"}
	if got, err := names.NamesOf("shop", "web-0", "1"); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
	if got, err := names.NamesOf("shop", "web-0", "2"); err == nil {
		t.Errorf("another pod of that name gets %q", got)
	}
	for i := range 40 {
		check(names.services.Add(service("shop", fmt.Sprint("a", i), time.Now().Unix(), web)))
	}
	if got := names.NamesOnNode("node1")["1"]; len(got) != 32 || !slices.Equal(got[:2], want) {
		t.Errorf("got %q, want the names of the 16 oldest Services", got)
	}
}

// The DNS names of a replica.
const (
	dbNames         = "db.default.svc.cluster.local db.default.svc"
	dbPodNames      = " db-0.db.default.svc.cluster.local db-0.db.default.svc"
	dbExportName    = " db.default.svc.clusterset.local"
	dbExportPodName = " db-0.east.db.default.svc.clusterset.local"
	allDBNames      = dbNames + dbPodNames + dbExportName + dbExportPodName
)

// dbReplica is a StatefulSet's pod under an exported headless Service.
type dbReplica struct {
	pod     corev1.Pod
	service corev1.Service
	export  v1beta1.ServiceExport
}

func newDBReplica() *dbReplica {
	meta := metav1.ObjectMeta{Namespace: "default", Name: "db", Labels: map[string]string{"app": "db"}}
	return &dbReplica{
		corev1.Pod{ObjectMeta: meta, Spec: corev1.PodSpec{
			NodeName: "node1", Hostname: "db-0", Subdomain: "db", ServiceAccountName: "web",
			Containers: []corev1.Container{{Name: "c", Image: "pause"}},
		}},
		corev1.Service{ObjectMeta: meta, Spec: corev1.ServiceSpec{ClusterIP: "None", Selector: meta.Labels}},
		v1beta1.ServiceExport{ObjectMeta: meta},
	}
}

func TestPodNamesOfAReplica(t *testing.T) {
	namesOf := func(r *dbReplica, others ...any) string {
		names := (&NodeAPI{}).PodNames("cluster.local")
		names.Cluster = "east"
		if err := errors.Join(names.pods.Replace([]any{&r.pod}, ""), names.exports.Replace([]any{&r.export}, ""),
			names.services.Replace(append(others, &r.service), "")); err != nil {
			t.Fatal(err)
		}
		return strings.Join(names.NamesOnNode("node1")[""], " ")
	}
	for name, c := range map[string]struct {
		change func(*dbReplica)
		want   string
	}{
		"exported":                   {func(*dbReplica) {}, allDBNames},
		"another Service's export":   {func(r *dbReplica) { r.export.Name = "web" }, dbNames + dbPodNames},
		"another namespace's export": {func(r *dbReplica) { r.export.Namespace = "bank" }, dbNames + dbPodNames},
		"not headless":               {func(r *dbReplica) { r.service.Spec.ClusterIP = "10.96.0.9" }, dbNames + dbExportName},
		"another subdomain":          {func(r *dbReplica) { r.pod.Spec.Subdomain = "web" }, dbNames + dbExportName},
		"no hostname":                {func(r *dbReplica) { r.pod.Spec.Hostname = "" }, dbNames + dbExportName},
		"not selected":               {func(r *dbReplica) { r.pod.Labels = nil }, ""},
		"no selector":                {func(r *dbReplica) { r.service.Spec.Selector = nil }, ""},
		"another namespace":          {func(r *dbReplica) { r.pod.Namespace = "bank" }, ""},
	} {
		r := newDBReplica()
		c.change(r)
		if got := namesOf(r); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
	var older []any
	for i := range maxNamedServices {
		s := newDBReplica().service
		s.Name = fmt.Sprint("a", i)
		older = append(older, &s)
	}
	if got := namesOf(newDBReplica(), older...); !strings.HasSuffix(got, allDBNames) {
		t.Errorf("other Services displace the pod's own names: %s", got)
	}
}

// checkPodNames starts without the MCS CRDs.
func (b nodeAPIBed) checkPodNames() {
	core := b.Client.CoreV1()
	r := newDBReplica()
	r.pod.Name = "db-0"
	pod, err := core.Pods("default").Create(b.Context(), &r.pod, metav1.CreateOptions{})
	b.check(nil, err)
	start := func() (names *PodNames, stop func()) {
		names = b.kube.PodNames("cluster.local")
		names.Cluster = "east"
		ctx, cancel := context.WithCancel(b.Context())
		var running sync.WaitGroup
		running.Go(func() { names.Run(ctx) })
		b.until("the pod is known", func() bool {
			_, err := names.NamesOf("default", pod.Name, string(pod.UID))
			return err == nil
		})
		return names, func() { cancel(); running.Wait() }
	}
	lagging, stop := start()
	stop()
	watching, stop := start()
	defer stop()

	b.check(core.Services("default").Create(b.Context(), &r.service, metav1.CreateOptions{}))
	b.check(core.RESTClient().Post().AbsPath("/apis/apiextensions.k8s.io/v1/customresourcedefinitions").
		SetHeader("Content-Type", "application/yaml").Body(crd.ServiceExportCRD).DoRaw(b.Context()))
	b.until("the export is created", func() bool {
		return b.kube.mcs.Post().Namespace("default").Resource("serviceexports").Body(&r.export).
			Do(b.Context()).Error() == nil
	})
	if got, err := lagging.NamesOf("default", pod.Name, string(pod.UID)); strings.Join(got, " ") != allDBNames {
		b.Errorf("while the watches lag: got %q, %v", got, err)
	}
	await := func(want string) {
		b.until(want, func() bool { return strings.Join(watching.NamesOnNode("node1")[string(pod.UID)], " ") == want })
	}
	await(allDBNames)
	b.check(b.kube.mcs.Delete().Namespace("default").Resource("serviceexports").Name("db").DoRaw(b.Context()))
	await(dbNames + dbPodNames)
}

func TestStaticPodHasNames(t *testing.T) {
	const uid, mirror = "0b7d3c1e52aa4f0e9c117e2d8a9b6f40", "mirror-uid"
	web := map[string]string{"app": "web"}
	pod := newPod("web-node1", "node1", web)
	pod.Namespace = "shop"
	pod.UID = mirror
	pod.Annotations = map[string]string{corev1.MirrorPodAnnotationKey: uid}
	service := &corev1.Service{
		Namespace: "shop", Name: "web", Spec: corev1.ServiceSpec{Selector: web},
	}

	names := (&NodeAPI{}).PodNames("cluster.local")
	for store, objects := range map[*trimmedStore][]any{names.pods: {pod}, names.services: {service}, names.exports: nil} {
		if err := store.Replace(objects, "1"); err != nil {
			t.Fatal(err)
		}
	}

	for _, uid := range []string{uid, mirror} {
		got, err := names.NamesOf("shop", pod.Name, uid)
		if onNode := names.NamesOnNode("node1")[uid]; err != nil || len(got) != 2 || len(onNode) != 2 {
			t.Errorf("UID %s has the names %q, and %q on its node: %v", uid, got, onNode, err)
		}
	}
}

func newPod(name, node string, labels map[string]string) *corev1.Pod {
	return &corev1.Pod{
		Name: name, Labels: labels,
		Spec: corev1.PodSpec{NodeName: node, Containers: []corev1.Container{{Name: "c", Image: "none"}}},
	}
}
