package envoy_test

import (
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	_ "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/brotli/compressor/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/gzip/compressor/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/compression/zstd/compressor/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/basic_auth/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/buffer/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/compressor/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/cors/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/local_ratelimit/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/router/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/upstreams/http/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/anypb"

	"causeway/lb/gateway"
	"causeway/lb/gateway/envoyconfig"
)

// checkAgainstProtos decodes an object's resources as Cilium does, so that no test
// relies on a field that Envoy does not have. It returns them in camelCase.
func checkAgainstProtos(t *testing.T, o gateway.Object) (camelCase []json.RawMessage) {
	t.Helper()
	var spec struct{ Resources []json.RawMessage }
	if err := json.Unmarshal(envoyconfig.Fields(o).Spec, &spec); err != nil {
		t.Fatal(err)
	}
	for i, text := range spec.Resources {
		var resource anypb.Any
		if err := protojson.Unmarshal(text, &resource); err != nil {
			t.Fatalf("Envoy would reject resource %d: %v", i, err)
		}
		encoded, err := protojson.Marshal(&resource)
		if err != nil {
			t.Fatal(err)
		}
		camelCase = append(camelCase, encoded)
	}
	return camelCase
}

// The package has no generated types, so the compiler does not check its names.
func TestNamesAreEnvoys(t *testing.T) {
	known := map[string]bool{"type_url": true, "backendServices": true, "nodeSelector": true, "ports": true,
		"services": true, "resources": true, "listener": true, "namespace": true, "number": true, "@type": true}
	protoregistry.GlobalTypes.RangeMessages(func(m protoreflect.MessageType) bool {
		for i, fields := 0, m.Descriptor().Fields(); i < fields.Len(); i++ {
			known[string(fields.Get(i).Name())] = true
		}
		return true
	})
	protoregistry.GlobalTypes.RangeEnums(func(e protoreflect.EnumType) bool {
		for i, values := 0, e.Descriptor().Values(); i < values.Len(); i++ {
			known[string(values.Get(i).Name())] = true
		}
		return true
	})
	takesNames := regexp.MustCompile(`^(get|need|oneOf|needOne|harmless|off|enum|ignored|unsupported)$`)
	files, _ := filepath.Glob("*.go")
	checked := 0
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok || strings.HasSuffix(name, "_test.go") {
				return true
			}
			if method, ok := call.Fun.(*ast.SelectorExpr); ok && takesNames.MatchString(method.Sel.Name) {
				for _, arg := range call.Args {
					literal, ok := arg.(*ast.BasicLit)
					if !ok {
						continue
					}
					// Advice has spaces.
					if text, _ := strconv.Unquote(literal.Value); text != "" && !strings.Contains(text, " ") {
						checked++
						if !known[text] {
							t.Errorf("%s: Envoy has no field or value %s", name, text)
						}
					}
				}
			}
			return true
		})
	}
	if checked < 300 {
		t.Errorf("found only %d names", checked)
	}
}
