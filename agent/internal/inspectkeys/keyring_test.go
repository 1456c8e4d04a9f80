package inspectkeys

import (
	"context"
	"crypto/ecdsa"
	"crypto/x509"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/k8s/manifest"
	"causeway/kvstore/fake"
	"causeway/policy"
	"causeway/policy/inspection"
)

var (
	shop  = policy.Ref{Cluster: "east", Kind: policy.KindCilium, Namespace: "shop", Name: "api"}
	token = policy.SecretUse{From: "shop", Purpose: policy.ForHeader, Namespace: "shop", Name: "token"}
	needs = map[policy.Ref][]*policy.Inspection{shop: {{
		Issue: true, ServerNames: []policy.Pattern{"api.example"},
		HTTP: []policy.HTTP{{Checks: []policy.HeaderCheck{{Secret: token}}}},
	}}}
)

// outage is a Store that can be made to fail.
type outage struct {
	*Store
	down, disabled atomic.Bool
}

func (o *outage) Keys(ctx context.Context, r inspection.Request) (inspection.Response, error) {
	if o.disabled.Load() {
		return inspection.Response{}, inspection.ErrDisabled
	}
	if o.down.Load() {
		return inspection.Response{}, errors.New("injected")
	}
	return o.Store.Keys(ctx, r)
}

func (o *outage) apply(t *testing.T, value string) {
	text := "{apiVersion: v1, kind: Secret, metadata: {name: token}, stringData: {a: " + value + "}}"
	set, err := manifest.ParseRequest(strings.NewReader(text), manifest.Options{Parts: manifest.Policies, Namespace: "shop"})
	if err == nil {
		_, err = o.Apply(t.Context(), set.Keys, false)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// start returns a keeper that has made its first attempt.
func start(t *testing.T, source inspection.Source) *Keyring {
	k := New(source, slog.New(slog.DiscardHandler))
	if k.Keys() != nil {
		t.Error("the proxy's keys are replaced before the policies are known")
	}
	k.Need(needs)
	k.fetch(t.Context())
	return k
}

// advance advances the fake clock.
func advance(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func TestKeeper(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		etcd := fake.NewMemory().Client()
		defer etcd.Close()
		source := &outage{Store: &Store{Etcd: etcd, Rules: func() []*policy.Inspection { return needs[shop] }}}
		k := start(t, source)
		wantProblem := func(k *Keyring, want string) {
			t.Helper()
			if got := k.Status().Problems[shop.Key()]; !strings.Contains(got, want) || (want == "" && got != "") {
				t.Errorf("the problem is %q, want %q", got, want)
			}
		}
		wantValue := func(want string) {
			t.Helper()
			keys := k.Keys()
			ca, _ := x509.ParseCertificate(keys.Issuer.Certificate)
			key, _ := x509.ParsePKCS8PrivateKey(keys.Issuer.Key)
			if got := string(keys.Secrets[0].Value); got != want ||
				!key.(*ecdsa.PrivateKey).PublicKey.Equal(ca.PublicKey) {
				t.Errorf("got the value %q, want %q, and a CA with its own key", got, want)
			}
		}
		wantProblem(k, "Secret shop/token: it does not exist")
		running, stop := context.WithCancel(t.Context())
		go k.Run(running)
		synctest.Wait()
		for _, value := range []string{"first", "renewed"} {
			source.apply(t, value)
			advance(refreshInterval)
			wantValue(value)
			wantProblem(k, "")
		}
		// Run would make thousands of attempts in these hours.
		stop()
		attemptAfter := func(d time.Duration) {
			advance(d)
			k.fetch(t.Context())
		}
		attemptAfter(20 * time.Hour)
		wantValue("renewed")
		wantProblem(k, "")

		source.down.Store(true)
		attemptAfter(15 * time.Hour)
		wantValue("renewed")
		wantProblem(k, "")
		if k.Status().Failure == "" {
			t.Error("the outage is not reported")
		}
		restarted := start(t, source)
		if keys := restarted.Keys(); len(keys.Keep) != 1 || !keys.KeepIssuer {
			t.Errorf("after a restart the proxy is sent %+v, want it to keep its keys", keys)
		}
		advance(10 * time.Hour)
		wantProblem(k, "inspection CA expired")

		restarted.Need(map[policy.Ref][]*policy.Inspection{})
		source.disabled.Store(true)
		attemptAfter(maxBackoff)
		wantProblem(k, "TLS inspection is not enabled")
		for _, keys := range []*inspection.Keys{restarted.Keys(), k.Keys(), start(t, nil).Keys()} {
			if !keys.Empty() || keys.Keep != nil || keys.KeepIssuer {
				t.Errorf("without rules, or when disabled, the proxy is sent %+v", keys)
			}
		}
	})
}
