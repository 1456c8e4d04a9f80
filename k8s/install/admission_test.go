package install

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/progress"
	"causeway/k8s/relay"
)

// installed returns a control plane without nodes that has Causeway's objects.
func installed(t *testing.T) (*controlPlane, *testClient) {
	t.Helper()
	cp := startControlPlane(t)
	c, err := openTest(cp.admin)
	if err == nil {
		err = c.Install(t.Context(), sample.Minimal(), Settings{Report: func(progress.Step) {}})
	}
	if err != nil {
		t.Fatal(err)
	}
	return cp, c
}

const agentUser = "system:serviceaccount:" + DefaultNamespace + ":" + AgentName

func (cp *controlPlane) as(user string) *rest.Config {
	cfg := rest.CopyConfig(cp.admin)
	cfg.Impersonate.UserName = user
	cfg.QPS = -1
	return cfg
}

func TestReaderLimits(t *testing.T) {
	testenv.Release(t, testenv.Install)
	cp, c := installed(t)
	ctx := t.Context()
	_, err := c.RbacV1().ClusterRoleBindings().Create(ctx, &rbacv1.ClusterRoleBinding{
		Name: "readers", Subjects: []rbacv1.Subject{{Kind: "User", Name: "anna"}, {Kind: "User", Name: "ben"}},
		RoleRef: rbacv1.RoleRef{APIGroup: rbacv1.GroupName, Kind: "ClusterRole", Name: ReaderName},
	}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	queries := func(user string) dynamic.ResourceInterface {
		return dynamic.NewForConfigOrDie(cp.as(user)).Resource(kube.OfKind("causeway.io/v1", "AgentQuery").Resource())
	}
	create := func(meta, spec string, dryRun ...string) error {
		e := kube.OfKind("causeway.io/v1", "AgentQuery")
		if err := yaml.Unmarshal([]byte("{metadata: {"+meta+"}, spec: {"+spec+"}}"), &e.Object); err != nil {
			t.Fatal(err)
		}
		_, err := queries("anna").Create(ctx, e.Unstructured, metav1.CreateOptions{DryRun: dryRun})
		return err
	}
	check := func(what string, err error, want string) {
		t.Helper()
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%.200s: got %v, want %q", what, err, want)
		}
	}
	testenv.Within(t, 2*time.Minute, "the policy is enforced", func() bool {
		return strings.Contains(fmt.Sprint(create("name: any", "", metav1.DryRunAll)), "ValidatingAdmissionPolicy")
	})

	const label, owner = "labels: {causeway.io/unanswered: ''}", "annotations: {causeway.io/owner: anna}"
	const usual = label + ", " + owner
	for _, tc := range [][3]string{
		{"generateName: clustermesh-, " + label, "", "update clustermesh"},
		{"name: reader-64, " + usual, "", "reader-63"},
		{"name: reader-0, annotations: {causeway.io/owner: ben}, " + label, "", "owner"},
		{"name: reader-0, annotations: {causeway.io/owner: anna, more: x}, " + label, "", "metadata"},
		{"name: reader-0, finalizers: [example.com/x], " + usual, "", "metadata"},
		{"name: reader-0, managedFields: [{manager: m, operation: Update, apiVersion: causeway.io/v1, fieldsType: FieldsV1, fieldsV1: {'f:more': {}}}], " + usual, "", "managedFields"},
		{"name: reader-0, " + owner, "", "unanswered"},
		{"name: reader-0, " + usual, "data: AAAA", "no data"},
		{"name: reader-0, " + usual, "key: AAAA", ""},
		{"name: reader-63, " + usual, "node: absent", ""},
	} {
		check(tc[0], create(tc[0], tc[1]), tc[2])
	}
	const answered = `"metadata":{"labels":{"causeway.io/unanswered":null}},`
	for _, tc := range [][3]string{
		{"ben", `"spec":{"ended":true}`, "another user"},
		{"ben", `"metadata":{"annotations":{"causeway.io/owner":"ben"}},"spec":{"ended":true}`, "another user"},
		{"anna", answered + `"spec":{"beat":1}`, "until an agent accepts"},
		{agentUser, `"status":{"node":"node1","key":"AAAA"}`, ""},
		{"anna", answered + `"spec":{"part":1,"data":"` + strings.Repeat("A", 65540) + `"}`, "64 KiB"},
		{"anna", answered + `"spec":{"part":1,"data":"AAAA"}`, ""},
		{"anna", `"spec":{"data":"BBBB"}`, "next step"},
		{"anna", `"spec":{"part":2,"data":"BBBB"}`, "next step"},
		{"anna", `"spec":{"got":1}`, "next step"},
		{"anna", `"spec":{"node":"other"}`, "next step"},
		{"anna", `"spec":{"beat":5}`, "next step"},
		{"anna", `"spec":{"beat":1}`, ""},
		{"anna", `"spec":{"beat":0}`, "next step"},
		{agentUser, `"status":{"got":1}`, ""},
		{"anna", `"spec":{"data":null}`, ""},
		{"anna", `"spec":{"part":2,"data":"BBBB"}`, ""},
		{"anna", `"spec":{"ended":true}`, ""},
		{"anna", `"spec":{"ended":false}`, "next step"},
	} {
		subresource := map[string][]string{agentUser: {"status"}}[tc[0]]
		_, err := queries(tc[0]).Patch(ctx, "reader-0", types.MergePatchType, []byte("{"+tc[1]+"}"),
			metav1.PatchOptions{}, subresource...)
		check(tc[0]+" "+tc[1], err, tc[2])
	}
	check("delete as a reader", queries("ben").Delete(ctx, "reader-0", metav1.DeleteOptions{}), "forbidden")
	check("delete as an agent", queries(agentUser).Delete(ctx, "reader-0", metav1.DeleteOptions{}), "")
	if t.Failed() {
		return
	}

	// A command that queries every node needs more connections than there are slots.
	running, stop := context.WithCancel(ctx)
	var servers, clients sync.WaitGroup
	defer servers.Wait()
	defer stop()
	nodes := []string{"a", "b", "c", "d", "e", "f", "g", "h"}
	for _, node := range nodes {
		server, err := relay.NewServer(cp.as(agentUser), node, func() []string { return nodes },
			slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		servers.Go(func() { server.Run(running) })
		servers.Go(func() {
			for {
				conn, err := server.Listener(relay.Queries).Accept()
				if err != nil {
					return
				}
				servers.Go(func() { io.Copy(conn, conn) })
			}
		})
		clients.Go(func() {
			for _, size := range []int64{50 << 10, 1, 2, 3, 4, 5, 6, 7, 8, 9} {
				conn, err := relay.Dial(ctx, cp.as("anna"), relay.Queries, node)
				if err == nil {
					go io.CopyN(conn, rand.NewChaCha8([32]byte{}), size)
					_, err = io.CopyN(io.Discard, conn, size)
					conn.Close()
				}
				check(fmt.Sprint("echo of ", size, " bytes"), err, "")
			}
		})
	}
	clients.Wait()
	testenv.Within(t, 2*time.Minute, "all slots are free, including the unanswered one", func() bool {
		list, err := queries("anna").List(ctx, metav1.ListOptions{})
		return err == nil && len(list.Items) == 0
	})
}
