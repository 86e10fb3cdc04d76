package oms

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"openmessaging/oms/internal/batch"
	"openmessaging/oms/internal/vectors"
	"openmessaging/oms/internal/wire"
)

func same(t *testing.T, what string, got, want any) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: got %#v, want %#v", what, got, want)
	}
}

func codeOf(err error) Code {
	if failure := (*Error)(nil); errors.As(err, &failure) {
		return failure.Code
	}
	return 0
}

func decodeWhole(b []byte) ([]*Message, error) {
	return decodeDelivery(nil, wire.Delivery{Data: b, Last: wholeBatch})
}

func propertiesOf(form any) (properties map[string]any) {
	if entries, _ := form.(map[string]any); len(entries) > 0 {
		properties = map[string]any{}
		for name, value := range entries {
			properties[name] = vectors.Value(value)
		}
	}
	return properties
}

type batchVectors struct {
	Valid []struct {
		Name   string
		Batch  vectors.Hex
		Header struct {
			Attributes  uint8
			BornMS      int64  `json:"born_ms"`
			LastDeltaMS uint32 `json:"last_delta_ms"`
			Producer    uint64 `json:"producer_id"`
			Epoch       uint32 `json:"producer_epoch"`
			Sequence    uint64 `json:"first_sequence"`
		}
		Shared  struct{ BornHost string }
		Records [][4]any
		IDs     []string
	}
	Invalid []struct {
		Name                  string
		Batch, Prefix, Repeat vectors.Hex
		Times                 int
		Code                  Code
	}
}

func TestBatchVectors(t *testing.T) {
	all := vectors.Load[batchVectors](t, "batches")
	for _, v := range all.Valid {
		messages, err := decodeWhole(v.Batch)
		if err != nil || len(messages) != len(v.Records) {
			t.Fatalf("%s: %d messages, %v", v.Name, len(messages), err)
		}
		for i, m := range messages {
			key, _ := v.Records[i][1].(string)
			correlation, _ := propertiesOf(v.Records[i][3])["correlationId"].(string)
			same(t, v.Name, []any{m.ID(), m.BornHost(), hex.EncodeToString(m.Data), m.Key, m.Properties, m.CorrelationID},
				[]any{v.IDs[i], v.Shared.BornHost, v.Records[i][0], key, propertiesOf(v.Records[i][2]), correlation})
		}
		h := v.Header
		header := batch.Header{
			BornMS: h.BornMS, Producer: h.Producer, Sequence: h.Sequence,
			Attributes: h.Attributes, Count: len(messages), LastDeltaMS: h.LastDeltaMS, Epoch: h.Epoch,
		}
		opened, _ := batch.Open(v.Batch)
		same(t, v.Name, opened.Header, header)
		if h.Attributes&(batch.Zstd|batch.LZ4) == 0 {
			begun := batch.Begin(nil, opened.Shared, header.Count)
			same(t, v.Name, batch.Seal(append(begun[:batch.HeadBytes(begun)], opened.Records...), header), []byte(v.Batch))
		}
	}
	for _, v := range all.Invalid {
		_, err := decodeWhole(slices.Concat(v.Batch, v.Prefix, bytes.Repeat(v.Repeat, v.Times)))
		same(t, v.Name, codeOf(err), v.Code)
	}
}

func FuzzBatch(f *testing.F) {
	all := vectors.Load[batchVectors](f, "batches")
	for _, v := range all.Valid {
		f.Add([]byte(v.Batch), int64(0), int64(len(v.Records)))
	}
	for _, v := range all.Invalid {
		f.Add([]byte(v.Batch), int64(0), int64(1))
	}
	for _, codec := range []uint8{batch.Zstd, batch.LZ4} {
		b, _ := appendRecord(batch.Begin(nil, sharedHeaders(), 1), &Message{Data: make([]byte, 999), Priority: 1}, "", 999)
		f.Add(batch.Seal(b, batch.Header{Attributes: codec, Count: 1}), int64(0), int64(1))
	}
	f.Fuzz(func(t *testing.T, b []byte, first, last int64) {
		sealed := slices.Clone(b)
		if len(b) >= 8 { // or hardly any input would get past the checksum
			binary.BigEndian.PutUint32(sealed, uint32(len(b)-8))
			binary.BigEndian.PutUint32(sealed[4:], batch.Checksum(b[8:]))
		}
		for _, data := range [][]byte{b, sealed} {
			messages, err := decodeDelivery(nil, wire.Delivery{Data: data, First: first, Last: last})
			if err != nil && (codeOf(err) == 0 || len(messages) > 0) {
				t.Errorf("%d messages, and %#v", len(messages), err)
			}
		}
	})
}

func TestIDAndPartitionVectors(t *testing.T) {
	for _, v := range vectors.Load[struct {
		IDs []struct {
			BornMS   int64  `json:"born_ms"`
			Producer uint64 `json:"producer_id"`
			Sequence uint64
			ID       string
		}
	}](t, "ids").IDs {
		same(t, "id", batch.ID{BornMS: v.BornMS, Producer: v.Producer, Sequence: v.Sequence}.Text(0), v.ID)
	}
	for _, v := range vectors.Load[struct {
		Partitions []struct {
			Key                   string
			Partitions, Partition uint32
		}
	}](t, "client").Partitions {
		same(t, v.Key, batch.Checksum([]byte(v.Key))%v.Partitions, v.Partition)
	}
}

func TestTimingAndReceiptVectors(t *testing.T) {
	all := vectors.Load[struct {
		Timing []struct {
			BornMS                int64 `json:"born_ms"`
			DelayTime, ExpireTime int64
			Dues                  vectors.Hex
			Expires               bool
		}
		Receipts []struct {
			Fields []any
			Text   string
		}
	}](t, "client")
	for _, v := range all.Timing {
		r := &record{delayMS: v.DelayTime, expireMS: v.ExpireTime}
		d := &draft{batchKey: r.batchKey()}
		d.add(new(send), r)
		timing := wire.Value(new(Producer).seal(d, batch.ID{BornMS: v.BornMS}).Timing)
		same(t, fmt.Sprint(v), timing, wire.Timing{Dues: v.Dues, Expires: v.Expires})
	}
	for _, v := range all.Receipts {
		m, err := new(consumer).FromReceipt(v.Text)
		if err != nil {
			t.Fatal(err)
		}
		same(t, v.Text, fmt.Sprint([]any{m.ID(), m.Destination, m.Partition(), m.Offset(), m.DeliveryCount()}), fmt.Sprint(v.Fields[:5]))
		same(t, "receipt", m.Receipt(), v.Text)
	}
}

type valueVector struct {
	Name         string
	Value, Gives any
	Msgpack      vectors.Hex
	Code         Code
}

func TestPropertyVectors(t *testing.T) {
	all := vectors.Load[struct{ Valid, Invalid []valueVector }](t, "key_values")
	for _, v := range all.Valid {
		value := vectors.Value(v.Value)
		read := wire.NewReader(v.Msgpack[3:]).Scalar()
		same(t, "read", fmt.Sprintf("%T %#[1]v", read), fmt.Sprintf("%T %#[1]v", value))
		if f, _ := value.(float64); math.IsNaN(f) {
			value = read // there are many NaNs
		}
		written, _ := appendProperties(nil, map[string]any{"k": value})
		same(t, "written", written, []byte(v.Msgpack))
	}
	for _, v := range all.Invalid {
		_, err := appendProperties(nil, map[string]any{v.Name: vectors.Value(v.Value)})
		same(t, fmt.Sprint(v), codeOf(err), v.Code)
	}
}

// withHeader returns a message with a header, or nil if a Message cannot express that.
func withHeader(name string, value any) *Message {
	number, isNumber := value.(int64)
	text, _ := value.(string)
	partition := int(number)
	switch {
	case name == "delayTime" && number < 0: // a negative Delay is none, and gives no header
		return nil
	case isNumber && number != math.MaxInt64:
		return map[string]*Message{
			"qos": {QoS: QoS(number)}, "priority": {Priority: int(number)}, "partition": {TargetPartition: &partition},
			"delayTime": {Delay: time.Duration(number) * time.Millisecond}, "expireTime": {ExpireTime: time.UnixMilli(number)},
		}[name]
	case text != "":
		return map[string]*Message{"messageKey": {Key: text}, "correlationId": {CorrelationID: text}, "traceId": {TraceID: text}}[name]
	}
	return nil
}

func TestHeaderVectors(t *testing.T) {
	for _, v := range vectors.Load[struct{ Headers []valueVector }](t, "messages").Headers {
		if m := withHeader(v.Name, vectors.Value(v.Value)); m != nil {
			_, err := appendRecord(nil, m, "", 1)
			same(t, fmt.Sprint(v), codeOf(err), v.Code)
			if v.Name == "priority" {
				same(t, fmt.Sprint(v), m.priority(), cmp.Or(vectors.Value(v.Gives), any(int64(0))))
			}
		}
	}
}

func TestURLVectors(t *testing.T) {
	all := vectors.Load[struct {
		Valid, Invalid []struct {
			URL, Driver, Region, Namespace string
			Account                        string `json:"account_id"`
			AccessPoints                   string `json:"access_points"`
			Hosts                          [][2]any
		}
		InvalidCode  Code           `json:"invalid_code"`
		DefaultPorts map[string]int `json:"default_ports"`
		Destinations []struct {
			Text, Namespace, Full string
			Code                  Code
		}
	}](t, "urls")
	for _, v := range all.Valid {
		at, err := parseURL(v.URL)
		same(t, v.URL, []any{err, at.driver, at.account, at.region, at.namespace}, []any{nil, v.Driver, v.Account, v.Region, v.Namespace})
		for i, host := range v.Hosts {
			port := cmp.Or(host[1], any(all.DefaultPorts["oms"]))
			same(t, v.URL, []string{at.hosts[i], at.accessPoints}, []string{net.JoinHostPort(host[0].(string), fmt.Sprint(port)), v.AccessPoints})
		}
	}
	for _, v := range all.Invalid {
		if strings.HasPrefix(v.URL, "oms:embedded://~") {
			continue // only the embedded driver looks for home directories
		}
		_, err := parseURL(v.URL)
		same(t, v.URL, codeOf(err), all.InvalidCode)
	}
	for _, v := range all.Destinations {
		full, err := fullName(v.Text, v.Namespace)
		same(t, v.Text, []any{full, codeOf(err)}, []any{v.Full, v.Code})
	}
}

func TestDocumentVectors(t *testing.T) {
	all := vectors.Load[struct {
		Valid, Invalid []struct {
			Name, Text, Destination, Field string
			Document                       json.RawMessage
			Data                           vectors.Hex
			Properties                     any
			Canonical                      bool
			Code                           Code
		}
	}](t, "messages")
	for _, v := range all.Valid {
		var m Message
		err := m.UnmarshalJSON(v.Document)
		same(t, v.Name, fmt.Sprintf("%v %s %x %#v", err, m.Destination, m.Data, m.Properties),
			fmt.Sprintf("<nil> %s %x %#v", v.Destination, []byte(v.Data), propertiesOf(v.Properties)))
		if v.Canonical {
			written, err := m.MarshalJSON()
			var got, want any
			same(t, v.Name, errors.Join(err, json.Unmarshal(written, &got), json.Unmarshal(v.Document, &want)), nil)
			same(t, v.Name, got, want)
		}
	}
	for _, v := range all.Invalid {
		failure := new(Error)
		errors.As(new(Message).UnmarshalJSON(append(v.Document, v.Text...)), &failure)
		same(t, v.Name, []any{failure.Code, failure.Field}, []any{v.Code, cmp.Or(v.Field, failure.Field)})
	}
}
