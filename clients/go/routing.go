package oms

import (
	"cmp"
	"context"
	"strings"
	"time"

	"openmessaging/oms/internal/wire"
)

// Operator is a step of a routing.
type Operator struct{ encoded wire.Encoder }

// FilterOperator passes the messages that meet an SQL condition.
func FilterOperator(condition string) Operator { return Operator{wire.Filter{Condition: condition}} }

// DeduplicateOperator drops a message if one with the same "id" or "key", as by says, has passed within the window.
func DeduplicateOperator(window time.Duration, by string) Operator {
	return Operator{wire.Deduplicate{Window: window.Seconds(), By: by}}
}

// SampleOperator passes a share, 0 to 1, of the messages, chosen by their "id" or "key".
func SampleOperator(share float64, by string) Operator {
	return Operator{wire.Sample{Share: share, By: by}}
}

// AssignOperator sets properties to the values of SQL expressions.
func AssignOperator(values map[string]string) Operator { return Operator{wire.Assign{Values: values}} }

// RoutingConfig describes a routing, which copies the messages of a queue to others.
type RoutingConfig struct {
	Name      string // in the namespace of Source
	Source    string
	Targets   []string
	Operators []Operator
	Start     Position // the default is Latest
}

// RoutingInfo is the state of a routing.
type RoutingInfo struct {
	Name, Source               string
	Targets                    []string
	Lag, Routed, Dropped, Dead int64
	Paused                     bool
	Trouble                    string // why it is stuck, if it is
}

// Routing copies the future messages of a queue to another. The routing is named SOURCE-to-TARGET.
func (r *ResourceManager) Routing(ctx context.Context, source, target string) error {
	bare := func(queue string) string { return queue[strings.LastIndexByte(queue, '/')+1:] }
	return r.CreateRouting(ctx, RoutingConfig{Name: bare(source) + "-to-" + bare(target), Source: source, Targets: []string{target}})
}

// CreateRouting creates a routing.
func (r *ResourceManager) CreateRouting(ctx context.Context, config RoutingConfig) error {
	queues, err := r.point.fullNames(append([]string{config.Source}, config.Targets...))
	if err != nil {
		return err
	}
	route := wire.Route{Source: queues[0], Targets: queues[1:], Backoff: wire.DefaultBackoff()}
	for _, operator := range config.Operators {
		if operator.encoded == nil {
			return badArgument("operators", "an operator is empty")
		}
		route.Operators = append(route.Operators, operator.encoded)
	}
	namespace, _, _ := strings.Cut(route.Source, "://")
	route.Name, err = fullName(config.Name, namespace)
	return r.point.call(ctx, &wire.CreateRouteCall{Route: route, Start: string(cmp.Or(config.Start, Latest))}, err)
}

// DeleteRouting deletes a routing.
func (r *ResourceManager) DeleteRouting(ctx context.Context, name string) error {
	name, err := r.point.fullName(name)
	return r.point.call(ctx, &wire.DeleteRouteCall{Name: name}, err)
}

// PauseRouting stops a routing where it is.
func (r *ResourceManager) PauseRouting(ctx context.Context, name string) error {
	name, err := r.point.fullName(name)
	return r.point.call(ctx, &wire.PauseRouteCall{Name: name, Paused: true}, err)
}

// ResumeRouting ends the pause of a routing.
func (r *ResourceManager) ResumeRouting(ctx context.Context, name string) error {
	name, err := r.point.fullName(name)
	return r.point.call(ctx, &wire.PauseRouteCall{Name: name}, err)
}

// ListRoutings returns the routings of the current namespace.
func (r *ResourceManager) ListRoutings(ctx context.Context) ([]RoutingInfo, error) {
	call := &wire.ListRoutesCall{Namespace: r.point.Namespace()}
	err := r.point.call(ctx, call)
	return mapList(call.Result, func(i wire.RouteInfo) RoutingInfo {
		return RoutingInfo{i.Route.Name, i.Route.Source, i.Route.Targets, i.Lag, i.Routed, i.Dropped, i.Dead, i.Paused, wire.Value(i.Trouble)}
	}), err
}
