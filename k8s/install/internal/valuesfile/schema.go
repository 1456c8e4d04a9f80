package valuesfile

import (
	"encoding/json"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity/spiffe/svid"
	"causeway/identity/spiffe/upstream"
	"causeway/internal/installopt"
	"causeway/internal/problem"
	"causeway/internal/upgrade"
	"causeway/lb/globaldns"
	"causeway/lb/outcome"
	"causeway/observe/flow"
)

type jsonSchema = installopt.Schema

// Schema returns values.schema.json.
func (g Generator) Schema() ([]byte, error) {
	properties := g.sectionSchemas("")
	// A subchart gets the parent's global values, and the value of its condition.
	properties["global"], properties["enabled"] = jsonSchema{"type": "object"}, jsonSchema{"type": "boolean"}
	// The templates reject this value, because an error of the schema cannot say what to do.
	properties["masqueradePeers"] = jsonSchema{"description": "Removed; see the changelog"}
	schema := installopt.OnlyKeys(properties)
	schema["$schema"] = "http://json-schema.org/draft-07/schema#"
	schema["definitions"] = jsonSchema{"filter": g.objectSchema(reflect.TypeFor[flow.Filter]())}
	text, err := json.MarshalIndent(schema, "", "  ")
	return append(text, '\n'), err
}

func (g Generator) sectionSchemas(section string) jsonSchema {
	properties := jsonSchema{}
	for _, name := range installopt.Children(section) {
		key := strings.TrimPrefix(name, section+".")
		if o := installopt.ByValue(name); o.Value != "" {
			properties[key] = g.optionSchema(o)
		} else {
			properties[key] = installopt.OnlyKeys(g.sectionSchemas(name))
		}
	}
	return properties
}

func (g Generator) optionSchema(o installopt.Option) jsonSchema {
	schema := g.schemaOf(g.TypeOf(o))
	switch {
	case o.Value == "acknowledge":
		return acknowledgeSchema()
	case o.Schema != nil:
		return o.Schema
	case o.Pattern != "":
		schema["pattern"] = "^(" + o.Pattern + ")?$"
	case o.Max != 0:
		schema["minimum"], schema["maximum"] = o.Min, o.Max
	}
	switch o.Value { // These rules are in packages that the table cannot import.
	case "workloadIdentity.caIssuer", "inspectionCA.issuer":
		return installopt.Matching("(" + upstream.Pattern + ")?")
	case "workloadIdentity.jwt.issuer":
		return installopt.Matching("(" + svid.IssuerPattern + ")?")
	case "globalDNS.addresses":
		schema["items"], schema["maxItems"] = installopt.Matching(`[0-9A-Fa-f:.]+`), globaldns.MaxAddresses
	}
	return schema
}

// acknowledgeSchema also takes the removed IDs, which a release may have stored. They have no effect.
func acknowledgeSchema() jsonSchema {
	return installopt.ArrayOf(jsonSchema{"enum": slices.Concat(problem.Limitations(), upgrade.RemovedLimitations())})
}

// typeSchema returns the schema of a type whose Go kind does not describe its JSON.
func (g Generator) typeSchema(t reflect.Type) jsonSchema {
	switch t {
	case reflect.TypeFor[flow.Kind]():
		return installopt.OneOf(flow.KindConnection, flow.KindDrop, flow.KindPolicy, flow.KindDNS, flow.KindRequest)
	case reflect.TypeFor[flow.Verdict]():
		return installopt.OneOf(flow.Forwarded, flow.Dropped, flow.Audited, flow.Redirected)
	case reflect.TypeFor[outcome.Failure]():
		return jsonSchema{"enum": append(flow.FailureKinds(), outcome.AnyFailure)}
	case reflect.TypeFor[flow.Direction]():
		return installopt.OneOf(flow.Egress, flow.Ingress)
	case reflect.TypeFor[flow.Filter]():
		return jsonSchema{"$ref": "#/definitions/filter"}
	case reflect.TypeFor[netip.Prefix]():
		return installopt.Matching(installopt.CIDRPattern)
	case reflect.TypeFor[corev1.TaintEffect]():
		return jsonSchema{"enum": g.TaintEffects}
	case reflect.TypeFor[corev1.TolerationOperator]():
		return installopt.OneOf("", corev1.TolerationOpExists, corev1.TolerationOpEqual)
	case reflect.TypeFor[corev1.ResourceRequirements]():
		amounts := jsonSchema{}
		for _, name := range g.ResourceNames {
			amounts[string(name)] = jsonSchema{
				"type": []string{"string", "number"}, "pattern": "^" + installopt.QuantityPattern + "$", "minimum": 0,
			}
		}
		return installopt.OnlyKeys(jsonSchema{"requests": installopt.OnlyKeys(amounts), "limits": installopt.OnlyKeys(amounts)})
	}
	return nil
}

// schemaOf returns the schema of a Go type.
func (g Generator) schemaOf(t reflect.Type) jsonSchema {
	if schema := g.typeSchema(t); schema != nil {
		return schema
	}
	switch t.Kind() {
	case reflect.Pointer:
		return g.schemaOf(t.Elem())
	case reflect.Slice:
		return installopt.ArrayOf(g.schemaOf(t.Elem()))
	case reflect.Map:
		return jsonSchema{"type": "object", "additionalProperties": g.schemaOf(t.Elem())}
	case reflect.Struct:
		return g.objectSchema(t)
	case reflect.Bool:
		return jsonSchema{"type": "boolean"}
	case reflect.String:
		return jsonSchema{"type": "string"}
	case reflect.Float64:
		// "helm --set" passes a fraction as a string.
		return jsonSchema{"type": []string{"number", "string"}, "pattern": `^(0?\.[0-9]+|1\.0+|0|1)$`}
	case reflect.Uint16:
		return jsonSchema{"type": "integer", "minimum": 0, "maximum": 65535}
	default:
		return jsonSchema{"type": "integer", "minimum": 0}
	}
}

func (g Generator) objectSchema(t reflect.Type) jsonSchema {
	properties := jsonSchema{}
	for _, field := range reflect.VisibleFields(t) {
		if !field.Anonymous {
			properties[installopt.JSONName(field)] = g.schemaOf(field.Type)
		}
	}
	return installopt.OnlyKeys(properties)
}
