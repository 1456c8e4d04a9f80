package install

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"causeway/flow"
)

// A jsonSchema is part of values.schema.json, with which Helm rejects unknown
// and invalid values.
type jsonSchema = map[string]any

// valuesSchema derives the schema from values.yaml. A value has the schema in
// valueSchemas, or else the type of its default. An empty list or map gets the
// type of the field of Options that has the same JSON name.
func valuesSchema(valuesYAML []byte) ([]byte, error) {
	var defaults map[string]any
	if err := yaml.UnmarshalStrict(valuesYAML, &defaults); err != nil {
		return nil, fmt.Errorf("chart: values.yaml: %w", err)
	}
	// A subchart gets the parent's global values, and the value of its condition.
	defaults["global"], defaults["enabled"] = nil, nil
	schema, err := schemaOfDefault("", defaults)
	if err != nil {
		return nil, err
	}
	schema["$schema"] = "http://json-schema.org/draft-07/schema#"
	schema["definitions"] = jsonSchema{"filter": objectSchema("", reflect.TypeFor[flow.Filter]())}
	text, err := json.MarshalIndent(schema, "", "  ")
	return append(text, '\n'), err
}

func schemaOfDefault(value string, usual any) (jsonSchema, error) {
	if schema := valueSchemas()[value]; schema != nil {
		return schema, nil
	}
	nested, isMap := usual.(map[string]any)
	if _, isList := usual.([]any); isList || isMap && len(nested) == 0 {
		field := fieldAt(reflect.ValueOf(Options{}), value)
		if !field.IsValid() {
			return nil, fmt.Errorf("chart: the value %s needs a field in Options, or an entry in valueSchemas", value)
		}
		return schemaOf(value, field.Type()), nil
	}
	if _, isNumber := usual.(float64); isNumber {
		return schemaOf(value, reflect.TypeFor[int]()), nil
	}
	if !isMap {
		return schemaOf(value, reflect.TypeOf(usual)), nil
	}
	properties := jsonSchema{}
	for name, usual := range nested {
		schema, err := schemaOfDefault(strings.TrimPrefix(value+"."+name, "."), usual)
		if err != nil {
			return nil, err
		}
		properties[name] = schema
	}
	return onlyKeys(properties), nil
}

const (
	labelPattern    = `[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?`
	quantityPattern = `([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[mkMGTPE]|[eE][0-9]+)?`
	octetPattern    = `(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])`
	cidrPattern     = `(` + octetPattern + `\.){3}` + octetPattern +
		`/(3[0-2]|[12]?[0-9])|[0-9A-Fa-f]*:[0-9A-Fa-f:.]*/(12[0-8]|1[01][0-9]|[1-9]?[0-9])`
)

// valueSchemas has the values for which a type is not enough.
func valueSchemas() map[string]jsonSchema {
	optional := func(pattern string) jsonSchema { return matching("(" + pattern + ")?") }
	port := schemaOf("", reflect.TypeFor[uint16]())
	// "helm --set" turns digits into a number, which the templates convert back.
	texts := jsonSchema{
		"type": "object", "additionalProperties": jsonSchema{"type": []string{"string", "number", "boolean"}},
	}
	schemas := map[string]jsonSchema{
		"workloadIdentity.trustDomain":          optional(`[a-z0-9_-]+(\.[a-z0-9_-]+)*`),
		"workloadIdentity.granularity":          oneOf("", "namespace", "service-account", "pod"),
		"workloadIdentity.dnsDomain":            optional(secretPattern),
		"workloadIdentity.bundleEndpointPort":   port,
		"workloadIdentity.bundleEndpointSecret": optional(secretPattern),

		"global":           {"type": "object"},
		"clusterName":      optional(labelPattern),
		"clusterID":        {"type": "integer", "minimum": 0, "maximum": 255},
		"image":            optional(strings.Trim(imageRef().String(), "^$")),
		"imagePullSecrets": arrayOf(onlyKeys(jsonSchema{"name": matching(secretPattern)})),
		"mode":             oneOf(ModeCNI, ModeChained),
		"apiServer.host":   optional(`[A-Za-z0-9.:-]+`),
		"apiServer.port": {
			"type": []string{"string", "integer"}, "pattern": "^" + portPattern + "?$", "minimum": 1, "maximum": 65535,
		},
		"encryption": oneOf("", "all", "inter-cluster", "off", false), // YAML reads off as false.
		"vxlanPort":  port,
		"ports.wireguard": {
			"type": "array", "minItems": 2, "maxItems": 2,
			"items": jsonSchema{"type": "integer", "minimum": 1, "maximum": 65535},
		},
		"bigTCP":         oneOf("", "auto", "on", "off", true, false),
		"logLevel":       oneOf("debug", "info", "warn", "error"),
		"metrics.port":   port,
		"metrics.labels": texts,
		"cni.binDir":     optional(strings.Trim(dirPath().String(), "^$")),
		"cni.confDir":    optional(strings.Trim(dirPath().String(), "^$")),
		"routeByAddress": oneOf("", true, false),
		"enabled":        {"type": "boolean"},
		"etcd.members":   oneOf(0, 1, 3, 5),
		"etcd.nodes": {
			"type": []string{"array", "null"}, "uniqueItems": true,
			"items": jsonSchema{"type": []string{"string", "integer"}},
		},
		"etcd.storageClass":           optional(secretPattern),
		"etcd.storageSize":            matching(quantityPattern),
		"etcd.token":                  {"type": []string{"string", "integer"}, "pattern": `^[A-Za-z0-9._-]*$`},
		"gateway.addresses":           oneOf("", "loadbalancer", "nodes"),
		"gateway.ingressMode":         oneOf("", IngressShared, IngressDedicated),
		"addressPool":                 arrayOf(matching(cidrPattern + `|[0-9A-Fa-f:.]+ *- *[0-9A-Fa-f:.]+`)),
		"transit.service":             oneOf("", corev1.ServiceTypeLoadBalancer, corev1.ServiceTypeNodePort),
		"transit.servicePort":         port,
		"transit.addresses":           arrayOf(matching(hostPortPattern)),
		"dashboards.namespace":        optional(labelPattern),
		"dashboards.labels":           texts,
		"dashboards.annotations":      {"type": "object", "additionalProperties": jsonSchema{"type": "string"}},
		"workloadIdentity.ttl":        matching(`([0-9]+(\.[0-9]+)?(ms|s|m|h))*`),
		"workloadIdentity.csiDriver":  optional(csiDriverPattern),
		"workloadIdentity.kubeletDir": optional(kubeletDirPattern),
		"workloadIdentity.caSecret":   optional(secretPattern),
		"mtu":                         port,
		"controller.replicas":         {"type": "integer", "minimum": 1, "maximum": 65535},
		"agent.updateStrategy": onlyKeys(jsonSchema{
			"type": oneOf("RollingUpdate", "OnDelete"),
			"rollingUpdate": onlyKeys(jsonSchema{"maxUnavailable": jsonSchema{
				"type": []string{"integer", "string"}, "minimum": 1, "pattern": "^" + percentPattern + "$",
			}}),
		}),
	}
	for name := range new(Options).Workloads() {
		schemas[name+".podLabels"], schemas[name+".podAnnotations"] = texts, texts
		schemas[name+".priorityClassName"] = optional(secretPattern)
	}
	addUISchemas(schemas)
	addIssuerSchemas(schemas)
	addJWTSchemas(schemas)
	addGlobalDNSSchemas(schemas)
	return schemas
}

func matching(pattern string) jsonSchema {
	return jsonSchema{"type": "string", "pattern": "^(" + pattern + ")$"}
}

func oneOf(values ...any) jsonSchema { return jsonSchema{"enum": values} }

func arrayOf(item jsonSchema) jsonSchema {
	return jsonSchema{"type": []string{"array", "null"}, "items": item}
}

func onlyKeys(properties jsonSchema) jsonSchema {
	return jsonSchema{"type": "object", "additionalProperties": false, "properties": properties}
}

// typeSchema returns the schema of a type whose Go kind does not describe its JSON.
func typeSchema(t reflect.Type) jsonSchema {
	switch t {
	case reflect.TypeFor[flow.Kind]():
		return oneOf(flow.KindConnection, flow.KindDrop, flow.KindPolicy, flow.KindDNS, flow.KindRequest)
	case reflect.TypeFor[flow.Verdict]():
		return oneOf(flow.Forwarded, flow.Dropped, flow.Audited, flow.Redirected)
	case reflect.TypeFor[flow.Failure]():
		return jsonSchema{"enum": append(flow.FailureKinds(), flow.AnyFailure)}
	case reflect.TypeFor[flow.Direction]():
		return oneOf(flow.Egress, flow.Ingress)
	case reflect.TypeFor[flow.Filter]():
		return jsonSchema{"$ref": "#/definitions/filter"}
	case reflect.TypeFor[netip.Prefix]():
		return matching(cidrPattern)
	case reflect.TypeFor[corev1.TaintEffect]():
		return jsonSchema{"enum": taintEffects}
	case reflect.TypeFor[corev1.TolerationOperator]():
		return oneOf("", corev1.TolerationOpExists, corev1.TolerationOpEqual)
	case reflect.TypeFor[corev1.ResourceRequirements]():
		amounts := jsonSchema{}
		for _, name := range resourceNames {
			amounts[string(name)] = jsonSchema{
				"type": []string{"string", "number"}, "pattern": "^" + quantityPattern + "$", "minimum": 0,
			}
		}
		return onlyKeys(jsonSchema{"requests": onlyKeys(amounts), "limits": onlyKeys(amounts)})
	}
	return nil
}

// schemaOf returns the schema of the value with a dotted name and a Go type.
func schemaOf(value string, t reflect.Type) (schema jsonSchema) {
	if schema := typeSchema(t); schema != nil {
		return schema
	}
	switch t.Kind() {
	case reflect.Pointer:
		return schemaOf(value, t.Elem())
	case reflect.Slice:
		return arrayOf(schemaOf(value, t.Elem()))
	case reflect.Map:
		return jsonSchema{"type": "object", "additionalProperties": schemaOf(value, t.Elem())}
	case reflect.Struct:
		return objectSchema(value, t)
	case reflect.Bool:
		return jsonSchema{"type": "boolean"}
	case reflect.String:
		schema = jsonSchema{"type": "string"}
	case reflect.Float64:
		// "helm --set" passes a fraction as a string.
		schema = jsonSchema{"type": []string{"number", "string"}, "pattern": `^(0?\.[0-9]+|1\.0+|0|1)$`}
	case reflect.Uint16:
		schema = jsonSchema{"type": "integer", "minimum": 0, "maximum": 65535}
	default:
		schema = jsonSchema{"type": "integer", "minimum": 0}
	}
	for _, c := range constraints {
		if c.value == value && c.pattern != "" {
			schema["pattern"] = c.anchored()
		} else if c.value == value {
			schema["minimum"], schema["maximum"] = c.min, c.max
		}
	}
	return schema
}

func objectSchema(value string, t reflect.Type) jsonSchema {
	properties := jsonSchema{}
	for _, field := range reflect.VisibleFields(t) {
		name := jsonName(field)
		if field.Anonymous { // Its fields follow.
			continue
		}
		if schema := valueSchemas()[value+"."+name]; schema != nil {
			properties[name] = schema
		} else {
			properties[name] = schemaOf(value+"."+name, field.Type)
		}
	}
	return onlyKeys(properties)
}

func jsonName(field reflect.StructField) string {
	name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return name
}

// fieldAt returns a nested field by its dotted JSON name, or the zero Value.
func fieldAt(v reflect.Value, value string) reflect.Value {
	for name := range strings.SplitSeq(value, ".") {
		fields := reflect.VisibleFields(v.Type())
		i := slices.IndexFunc(fields, func(f reflect.StructField) bool {
			return jsonName(f) == name
		})
		if i < 0 {
			return reflect.Value{}
		}
		v = v.FieldByIndex(fields[i].Index)
	}
	return v
}
