package objects

import (
	"encoding/json"
	"log/slog"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"
)

func TestFeedHasOnlyRelevantChanges(t *testing.T) {
	c, err := New(Config{REST: &rest.Config{}, Gateway: true, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	secret := func(name, version, key string) *corev1.Secret {
		return &corev1.Secret{
			Name: name, ResourceVersion: version, Annotations: map[string]string{corev1.LastAppliedConfigAnnotation: "password"},
			Data: map[string][]byte{"password": []byte(version), "tls.key": []byte(key)},
		}
	}
	secrets := c.resources["Secret"]
	a := IDOf(secret("a", "", ""))
	b := IDOf(secret("b", "", ""))
	_ = secrets.Replace([]any{secret("a", "1", "old"), secret("b", "2", "old")}, "")
	feed := c.Follow()
	if all, _ := json.Marshal(c.Get(a)); len(feed.Take()) != 2 || strings.Contains(string(all), "password") ||
		!strings.Contains(string(all), "tls.key") {
		t.Errorf("the feed lacks an object, or the cache has %s", all)
	}
	_ = secrets.Update(secret("a", "3", "old"))
	if changed := feed.Take(); len(changed) != 0 {
		t.Errorf("an irrelevant update is reported: %v", changed)
	}
	_ = secrets.Replace([]any{secret("a", "4", "new")}, "")
	<-feed.Ready()
	changed := feed.Take()
	if gone, reported := changed[b]; !reported || gone != nil ||
		string(changed[a].(*corev1.Secret).Data["tls.key"]) != "new" {
		t.Errorf("a relist with a renewal and a deletion is reported as %v", changed)
	}
	if c.Problem() == nil {
		t.Error("the cache counts as complete with only one kind listed")
	}
}
