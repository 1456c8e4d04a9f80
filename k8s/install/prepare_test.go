package install

import (
	"bytes"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"
	"helm.sh/helm/v4/pkg/chart/common"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/progress"
)

func TestChartIsDeterministic(t *testing.T) {
	comment := regexp.MustCompile(`(?s)/\*\s.*?\*/`)
	varying := regexp.MustCompile(
		`\{\{[^}]*\b(lookup|rand[A-Z]\w*|gen[A-Z]\w*|uuidv4|now|keys|Revision|IsInstall|IsUpgrade)\b`)
	for name, text := range templateSources(t) {
		if found := varying.FindString(comment.ReplaceAllString(text, "")); found != "" {
			t.Errorf("%s has %s", name, found)
		}
	}
	o := sample.Minimal()
	sample.WithWorkloads(&o)
	withExport(&o)
	withPorts(&o)
	const more = "{dashboards: {enabled: true}, createNamespace: true}"
	first, err := renderWith(t, o, more)
	if err != nil {
		t.Fatal(err)
	}
	if second, _ := renderWith(t, o, more); jsontree.Text(first) != jsontree.Text(second) {
		t.Error("two renderings differ")
	}
	for name, object := range first {
		text := jsontree.Text(object)
		// kubectl apply stores the object in an annotation. The API server would replace
		// a zero port, which is drift.
		if len(text) > 128<<10 ||
			regexp.MustCompile(`ttlSecondsAfterFinished|pre-delete|"targetPort":0`).MatchString(text) {
			t.Errorf("%s is unfit for kubectl apply: %.500s", name, text)
		}
	}
}

func TestSetupJobIsNamedAfterItsSpec(t *testing.T) {
	job := func(values string) (name, text string) {
		objects, err := renderWith(t, sample.Minimal(), values)
		if err != nil {
			t.Fatal(err)
		}
		names := slices.Collect(maps.Keys(objects))
		name = names[slices.IndexFunc(names, func(name string) bool { return strings.HasPrefix(name, "Job ") })]
		return name, jsontree.Text(objects[name]) + jsontree.Text(objects["Role "+DefaultNamespace+"/"+setupName])
	}
	usual, text := job("")
	if other, _ := job("logLevel: debug"); other != usual || !strings.Contains(text, "--authority") {
		t.Errorf("the Jobs are %s and %s: %s", usual, other, text)
	}
	if other, _ := job("image: example.com/causeway:v2"); other == usual {
		t.Errorf("a new image keeps the immutable %s", usual)
	}
	if _, text := job("authority: {generate: false}"); strings.Contains(text, "--authority") ||
		strings.Contains(text, "secrets") {
		t.Errorf("with the user's own CA: %s", text)
	}
}

// Argo CD runs such a hook even if it then deletes nothing.
func TestChartHasNoPreDeleteHook(t *testing.T) {
	defer func(v common.VersionSet) {
		common.DefaultCapabilities.APIVersions = v
	}(common.DefaultCapabilities.APIVersions)
	common.DefaultCapabilities.APIVersions = common.VersionSet{"batch/v1/Job"}
	o := sample.Minimal()
	o.Gateway.Enabled = true
	objects := render(t, o)
	if job := jsontree.Text(objects["Job "+o.Namespace+"/causeway-uninstall"]); !strings.Contains(job, `"post-delete"`) {
		t.Errorf("the uninstall Job is %s", job)
	}
	for name, object := range objects {
		if strings.Contains(jsontree.Text(object), "pre-delete") {
			t.Errorf("%s is a pre-delete hook", name)
		}
	}
}

func TestPrepare(t *testing.T) {
	testenv.Release(t, testenv.Install)
	c, err := Open(startControlPlane(t).admin)
	ctx := t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(nil, err)
	o := sample.Minimal()
	must(kube.Create(ctx, c.api, chart.NamespaceObject(o.Namespace)))
	// One CRD is another operator's, and kubectl has applied the rest.
	const foreign = "serviceimports.multicluster.x-k8s.io"
	all, err := crds.Shared()
	must(nil, err)
	for _, e := range all {
		manager := "kubectl"
		if e.GetName() == foreign {
			manager = "other"
		}
		e.Object["spec"].(map[string]any)["names"].(map[string]any)["shortNames"] = []any{"old" + e.GetName()[:9]}
		must(c.api.Resource(e).Apply(ctx, e.GetName(), e.Unstructured, metav1.ApplyOptions{FieldManager: manager}))
	}
	p := Preparation{Namespace: o.Namespace, ClusterName: o.ClusterName, Authority: true}
	var jobs errgroup.Group
	steps := make([]stepLog, 4)
	for i := range steps {
		jobs.Go(func() error { return c.Prepare(ctx, p, func(s progress.Step) { steps[i] = append(steps[i], s) }) })
	}
	must(nil, jobs.Wait())
	created := 0
	for _, d := range steps {
		if d.of("Secret "+o.Namespace+"/"+AuthorityName) == progress.Created {
			created++
		}
		if d.of("CustomResourceDefinition "+foreign) != progress.Left ||
			d.of("CustomResourceDefinition ciliumnetworkpolicies.cilium.io") == progress.Left {
			t.Errorf("the steps are %v", d)
		}
	}
	first, err := kube.Get[corev1.Secret](ctx, c.api, o.Namespace, AuthorityName)
	must(nil, err)
	must(nil, c.Prepare(ctx, p, func(progress.Step) {}))
	if again, err := kube.Get[corev1.Secret](ctx, c.api, o.Namespace, AuthorityName); err != nil || created != 1 ||
		!bytes.Equal(again.Data[naming.AuthorityKey], first.Data[naming.AuthorityKey]) {
		t.Errorf("%d Jobs created the CA, or a later one replaced it; error: %v", created, err)
	}
	secret, err := kube.AsEntry(first)
	must(nil, err)
	must(c.api.Resource(secret).Patch(ctx, AuthorityName, types.MergePatchType, []byte(`{"data":{"ca.key":null}}`),
		metav1.PatchOptions{}))
	if err := c.Prepare(ctx, p, func(progress.Step) {}); err == nil || !strings.Contains(err.Error(), "not a valid CA") {
		t.Errorf("with a damaged Secret: %v", err)
	}
}
