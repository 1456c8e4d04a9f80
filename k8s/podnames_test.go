package k8s

import (
	"fmt"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

func TestPodNamesAreThoseOfSelectingServices(t *testing.T) {
	web, names := map[string]string{"app": "web"}, (&NodeAPI{}).PodNames("cluster.local")
	service := func(namespace, name string, created int64, selector map[string]string) any {
		return &corev1.Service{
			ObjectMeta: metav1.ObjectMeta{Namespace: namespace, Name: name, CreationTimestamp: metav1.Unix(created, 0)},
			Spec:       corev1.ServiceSpec{Selector: selector},
		}
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	check(names.pods.Replace([]any{&corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web-0", UID: "1", Labels: web},
		Spec:       corev1.PodSpec{NodeName: "node1"},
	}}, "1"))
	if _, err := names.NamesOf("shop", "web-0", "1"); err == nil {
		t.Error("a pod has names before the Services are listed")
	}
	check(names.services.Replace([]any{
		service("shop", "web", 1, web), service("bank", "web", 1, web), service("shop", "manual", 1, nil),
		service("shop", "db", 1, map[string]string{"app": "db"}),
	}, "1"))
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
