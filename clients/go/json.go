package oms

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// maxSafe is the largest integer that every reader of JSON keeps exactly.
const maxSafe = 1<<53 - 1

var (
	versionPattern = regexp.MustCompile(`^1\.0\.[0-9]+(-.+)?$`)
	longPattern    = regexp.MustCompile(`^-?[0-9]{1,19}$`)
	doublePattern  = regexp.MustCompile(`^(NaN|-?Infinity|-?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]+)?)$`)
)

type object = map[string]any

// MarshalJSON returns the standard's document of the message.
func (m *Message) MarshalJSON() ([]byte, error) {
	header, extension, properties := object{"destination": m.Destination}, object{}, object{}
	put := func(part object, name string, value, unset any) {
		if value != unset {
			part[name] = toJSON(value)
		}
	}
	const zero, unknown = int64(0), int64(-1)
	partition := m.Partition()
	if m.TargetPartition != nil {
		partition = *m.TargetPartition
	}
	put(header, "messageId", m.ID(), "")
	put(header, "bornTimestamp", millisOf(m.BornTime()), zero)
	put(header, "bornHost", m.BornHost(), "")
	put(header, "qos", int64(m.QoS), zero)
	put(header, "compression", m.Compression, "")
	put(extension, "storeTimestamp", millisOf(m.StoreTime()), zero)
	put(extension, "storeHost", m.headers().storeHost, "")
	put(extension, "messageKey", m.Key, "")
	put(extension, "correlationId", m.CorrelationID, "")
	put(extension, "delayTime", m.delayMS(), zero)
	put(extension, "expireTime", millisOf(m.ExpireTime), zero)
	put(extension, "transactionId", m.TransactionID(), "")
	put(extension, "traceId", m.TraceID, "")
	put(extension, "deliveryCount", int64(m.DeliveryCount()), zero)
	put(extension, "priority", m.priority(), zero)
	put(extension, "partition", int64(partition), unknown)
	put(extension, "offset", m.Offset(), unknown)
	for name, value := range m.Properties {
		value, err := propertyValue(name, value)
		if err != nil {
			return nil, err
		}
		properties[name] = toJSON(value)
	}
	message := object{"version": SpecVersion, "header": header, "properties": properties}
	if len(extension) > 0 {
		message["extensionHeader"] = extension
	}
	if len(m.Data) > 0 {
		message["data"] = m.Data
	}
	return json.Marshal(object{"message": message})
}

// toJSON tags a value that a reader of plain JSON could change.
func toJSON(value any) any {
	switch v := value.(type) {
	case []byte:
		return object{"binary": base64.StdEncoding.EncodeToString(v)}
	case int64:
		if v > maxSafe || v < -maxSafe {
			return object{"long": strconv.FormatInt(v, 10)}
		}
	case float64:
		switch text := strconv.FormatFloat(v, 'g', -1, 64); {
		case math.IsInf(v, 0):
			return object{"double": strings.TrimPrefix(text, "+") + "inity"}
		case v == math.Trunc(v) && math.Abs(v) < 1e16:
			return object{"double": strconv.FormatFloat(v, 'f', 1, 64)}
		case v == math.Trunc(v) || math.IsNaN(v):
			return object{"double": text}
		}
	}
	return value
}

func fromBase64(text string) ([]byte, error) {
	if strings.ContainsAny(text, "\r\n") { // which the decoder would skip
		return nil, errors.New("it has a line break")
	}
	return base64.StdEncoding.DecodeString(text)
}

func fromJSON(field string, value any) (result any, err error) {
	switch v := value.(type) {
	case string, bool:
		return v, nil
	case json.Number:
		if strings.ContainsAny(string(v), ".eE") {
			result, err = v.Float64()
		} else {
			result, err = v.Int64()
		}
	case object:
		long, _ := v["long"].(string)
		double, _ := v["double"].(string)
		switch binary, isBinary := v["binary"].(string); {
		case len(v) != 1:
		case longPattern.MatchString(long):
			result, err = strconv.ParseInt(long, 10, 64)
		case doublePattern.MatchString(double):
			result, err = strconv.ParseFloat(double, 64)
		case isBinary:
			result, err = fromBase64(binary)
		}
	}
	if result == nil || err != nil {
		return nil, badMessage(field, "%s must be a string, boolean, 64-bit number or tagged value", field)
	}
	return result, nil
}

// UnmarshalJSON replaces the message with that of a document of the standard.
func (m *Message) UnmarshalJSON(text []byte) error {
	var document object
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if !json.Valid(text) || decoder.Decode(&document) != nil {
		return badMessage("document", "the document is no JSON object")
	}
	parts, isObject := document["message"].(object)
	if !isObject {
		return badMessage("message", "the document has no object named message")
	}
	from := noOrigin
	read := Message{origin: &from}
	if err := read.readParts(parts); err != nil {
		return err
	}
	*m = read
	return nil
}

func (m *Message) readParts(parts object) (err error) {
	if version, isText := parts["version"].(string); !isText {
		return badMessage("version", "the message has no version")
	} else if !versionPattern.MatchString(version) {
		return newError(CodeUnsupportedVersion, "version", "the message has version %q, and this client reads 1.0.x", version)
	}
	for name := range parts {
		if !slices.Contains([]string{"version", "header", "headers", "extensionHeader", "properties", "data"}, name) {
			return badMessage(name, "a message has no part %q", name)
		}
	}
	header := "header"
	if parts["headers"] != nil {
		if header = "headers"; parts["header"] != nil {
			return badMessage(header, "the message has both header and headers")
		}
	}
	seen := map[string]bool{}
	for _, part := range []string{header, "extensionHeader"} {
		fields, isObject := parts[part].(object)
		if !isObject && (part == header || parts[part] != nil) {
			return badMessage(part, "the message's %s must be an object", part)
		}
		for _, name := range slices.Sorted(maps.Keys(fields)) {
			if fields[name] == nil {
				continue
			}
			if seen[name] {
				return badMessage(part+"."+name, "%s is in both headers", name)
			}
			if seen[name], err = true, m.readField(part+"."+name, name, fields[name]); err != nil {
				return err
			}
		}
	}
	if m.Destination == "" {
		return badMessage("header.destination", "the message has no destination")
	}
	properties, isObject := parts["properties"].(object)
	if !isObject {
		return badMessage("properties", "the message's properties must be an object")
	}
	for name, value := range properties {
		if properties[name], err = fromJSON("properties."+name, value); err != nil {
			return err
		}
	}
	if len(properties) > 0 {
		m.Properties = properties
	}
	if empty, isObject := parts["data"].(object); parts["data"] == nil || isObject && len(empty) == 0 {
		return nil
	}
	data, isText := parts["data"].(string)
	if m.Data, err = fromBase64(data); !isText || err != nil {
		return badMessage("data", "the message's data is not base64")
	}
	return nil
}

func (m *Message) readField(field, name string, value any) error {
	value, err := fromJSON(field, value)
	if err != nil {
		return err
	}
	own := m.ownHeaders()
	if target := map[string]*string{
		"destination": &m.Destination, "messageKey": &m.Key, "correlationId": &m.CorrelationID, "traceId": &m.TraceID,
		"compression": &m.Compression, "messageId": &own.id, "bornHost": &own.bornHost, "storeHost": &own.storeHost,
		"transactionId": &own.transactionID,
	}[name]; target != nil {
		if *target, _ = value.(string); *target == "" {
			return badMessage(field, "%s must be a string that is not empty", field)
		}
		return checkText(name, *target)
	}
	n, isNumber := value.(int64)
	least, most := int64(0), int64(math.MaxInt64)
	switch name {
	case "qos":
		m.QoS, most = QoS(n), 2
	case "durability":
		m.QoS, most = cmp.Or(m.QoS, QoS(n)), 1
	case "priority":
		if least = math.MinInt64; n >= 1 && n <= 10 {
			m.Priority = int(n)
		}
	case "delayTime":
		m.Delay = time.Duration(min(n, 2*maxDelay.Milliseconds())) * time.Millisecond
	case "expireTime":
		m.ExpireTime, least = timeOf(n), math.MinInt64
	case "partition":
		partition := int(n)
		m.TargetPartition, most = &partition, math.MaxInt32
	case "deliveryCount":
		m.origin.attempt, most = int(n), math.MaxInt32
	case "offset":
		m.origin.baseOffset = n
	case "storeTimestamp":
		m.origin.storeMS = n
	case "bornTimestamp":
		own.bornMS = n
	default:
		return badMessage(field, "the standard has no header field %q", name)
	}
	if !isNumber || n < least || n > most {
		return badMessage(field, "%s is %v, and no integer from %d to %d", field, value, least, most)
	}
	return nil
}
