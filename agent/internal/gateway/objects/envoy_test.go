package objects

import (
	"encoding/json"
	"os"
	"testing"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/kvstore/fake"
)

func TestApplyNamesRejectedEnvoyFieldsOnce(t *testing.T) {
	withStore(t, func(t *testing.T, store *fake.Memory) {
		a := startAgent(t, store, always)
		a.expect("POST", "", `{apiVersion: cilium.io/v2, kind: CiliumClusterwideEnvoyConfig, metadata: {name: admin},
  spec: {resources: [{"@type": type.googleapis.com/envoy.config.route.v3.RouteConfiguration, name: unused}]}}`,
			"CiliumClusterwideEnvoyConfig/admin created [it is not served: spec: services is required: "+
				"a listener can only receive the traffic of a Service]")
	})
}

func envoyObject(resource string) string {
	return `{apiVersion: cilium.io/v2, kind: CiliumEnvoyConfig, metadata: {name: web}, spec: {resources: [` + resource + `]}}`
}

const privateRoutes = `{"@type": type.googleapis.com/envoy.config.route.v3.RouteConfiguration, name: private,
  virtual_hosts: [{name: all, domains: ["*"], routes: [{match: {prefix: /private}, direct_response: {status: 204},
    response_headers_to_add: [{header: {key: Cache-Control, value: private}}]}]}]}`

func TestNodesSaveEnvoyObjectsWithoutSecrets(t *testing.T) {
	for name, tc := range map[string]struct {
		resource string
		secret   bool
	}{
		"the word private": {privateRoutes, false},
		"an inline key":    {`{tls_certificates: [{privateKey: {inlineBytes: aHVudGVyMg==}}]}`, true},
		"a key in a JWKS":  {`{local_jwks: {inline_string: '{"keys":[{"kty":"EC","d":"aHVudGVyMg"}]}'}}`, true},
	} {
		t.Run(name, func(t *testing.T) {
			withStore(t, func(t *testing.T, store *fake.Memory) {
				a := startAgent(t, store, always)
				a.expect("POST", "", envoyObject(tc.resource), "created")
				a.stop()

				store.Wipe()
				a = startAgentOn(t, a.cfg.File, store, always)
				time.Sleep(time.Second)
				if lost := a.Losses().Messages(); (len(lost) > 0) != tc.secret {
					t.Fatalf("after etcd has lost its data, status has %q", lost)
				}
				if !tc.secret {
					a.expect("POST", "", gatewayYAML, "created")
				}
			})
		})
	}
}

// A state file may withhold an object that is no secret.
func TestWithheldEnvoyObjectIsSavedFromEtcd(t *testing.T) {
	withStore(t, func(t *testing.T, store *fake.Memory) {
		a := startAgent(t, store, always)
		a.expect("POST", "", envoyObject(privateRoutes), "created")
		a.stop()

		var saved savedObjects
		data, _ := os.ReadFile(a.cfg.File)
		if err := json.Unmarshal(data, &saved); err != nil {
			t.Fatal(err)
		}
		saved.Copy = saved.Withhold(func(string, []byte) bool { return true })
		data, _ = json.Marshal(saved)
		if err := statefile.Save(a.cfg.File, data); err != nil {
			t.Fatal(err)
		}

		a = startAgentOn(t, a.cfg.File, store, always)
		time.Sleep(time.Second)
		a.stop()

		store.Wipe()
		a = startAgentOn(t, a.cfg.File, store, always)
		time.Sleep(time.Second)
		a.expect("POST", "", envoyObject(privateRoutes), "unchanged")
	})
}
