package oms

import (
	"cmp"
	"context"
	"slices"
	"time"

	"openmessaging/oms/internal/wire"
)

// ResourceManager manages namespaces, queues, groups, routings and schedules, and reads queues without a group.
type ResourceManager struct{ point *AccessPoint }

// ResourceManager returns the access point's resource manager.
func (a *AccessPoint) ResourceManager() *ResourceManager { return &ResourceManager{a} }

func mapList[A, B any](list []A, convert func(A) B) []B {
	var converted []B
	for _, each := range list {
		converted = append(converted, convert(each))
	}
	return converted
}

// CreateNamespace creates a namespace.
func (r *ResourceManager) CreateNamespace(ctx context.Context, name string) error {
	return r.point.call(ctx, &wire.CreateNamespaceCall{Name: name}, checkName("namespace", name))
}

// Backlog is the work in a queue or a namespace that counts against "max_backlog" and "max_backlog_bytes".
type Backlog struct {
	Messages, Bytes int64 // of those that are waiting, delayed or in flight
	Refused         int64 // messages, since the server started or became leader
}

// NamespaceInfo is the state of a namespace.
type NamespaceInfo struct {
	Name     string
	Settings QueueSettings // those that were given
	Backlog  Backlog
}

// UpdateNamespace changes the limits "max_backlog" and "max_backlog_bytes" of a namespace. A send that meets one
// fails with [ErrQueueFull]. Only an admin of the server may change them.
func (r *ResourceManager) UpdateNamespace(ctx context.Context, name string, settings QueueSettings) error {
	config, invalid := settings.wire()
	return r.point.call(ctx, &wire.UpdateNamespaceCall{Name: name, Config: config}, checkName("namespace", name), invalid)
}

// DescribeNamespace returns the limits and the backlog of a namespace.
func (r *ResourceManager) DescribeNamespace(ctx context.Context, name string) (NamespaceInfo, error) {
	call := &wire.DescribeNamespaceCall{Name: name}
	err := r.point.call(ctx, call, checkName("namespace", name))
	info := call.Result
	return NamespaceInfo{info.Name, info.Config, Backlog(wire.Value(info.Backlog))}, err
}

// DeleteNamespace deletes an empty namespace.
func (r *ResourceManager) DeleteNamespace(ctx context.Context, name string) error {
	return r.point.call(ctx, &wire.DeleteNamespaceCall{Name: name}, checkName("namespace", name))
}

// ListNamespaces returns the names of the namespaces.
func (r *ResourceManager) ListNamespaces(ctx context.Context) ([]string, error) {
	call := new(wire.ListNamespacesCall)
	err := r.point.call(ctx, call)
	return call.Result, err
}

// SwitchNamespace makes an existing namespace that of the access point's bare queue names.
func (r *ResourceManager) SwitchNamespace(ctx context.Context, name string) error {
	names, err := r.ListNamespaces(ctx)
	if err = cmp.Or(checkName("namespace", name), err); err != nil {
		return err
	}
	if !slices.Contains(names, name) {
		return newError(CodeNamespaceNotFound, "namespace", "there is no namespace %q", name).advise("Create it first")
	}
	r.point.mu.Lock()
	defer r.point.mu.Unlock()
	r.point.namespace = name
	return nil
}

// QueueSettings are settings of a queue by the server's names, such as "compact" and "deduplication_window". Times
// are seconds, or a [time.Duration]. nil removes a setting.
type QueueSettings map[string]any

func (s QueueSettings) wire() (map[string]any, error) {
	plain := map[string]any{}
	for name, value := range s {
		if d, is := value.(time.Duration); is {
			value = d.Seconds()
		} else if value != nil {
			var err error
			if value, err = propertyValue(name, value); err != nil {
				return nil, badArgument(name, "the setting %q is a %T, and no text, number or bool", name, s[name])
			}
		}
		plain[name] = value
	}
	return plain, nil
}

// OffsetRange is the offsets of a partition: that of its first message, and that which its next will get.
type OffsetRange struct{ First, Next int64 }

func rangeOf(p wire.Pair[int64, int64]) OffsetRange { return OffsetRange{p.First, p.Second} }

// MessageCounts says where the messages of a queue or a group are. Accepted equals the sum of all other counts. A
// server up to release 0.5 reports none.
type MessageCounts struct {
	Accepted, Waiting, InFlight, Settled, Dead int64
	Dropped                                    map[string]int64 // by reason, such as "expired" or "retention"
}

// QueueInfo is the state of a queue.
type QueueInfo struct {
	Name                       string
	Partitions                 int
	Messages, Delayed, Expired int64
	// Offsets has an entry for each partition, and further ones for messages with other priorities.
	Offsets  []OffsetRange
	Groups   []string
	Settings QueueSettings // those that were given
	Counts   MessageCounts
	Backlog  Backlog
}

// CreateQueue creates a queue with 1 to 1,024 partitions. settings may be nil.
func (r *ResourceManager) CreateQueue(ctx context.Context, queue string, partitions int, settings QueueSettings) error {
	name, err := r.point.fullName(queue)
	config, invalid := settings.wire()
	return r.point.call(ctx, &wire.CreateQueueCall{Name: name, Partitions: int64(partitions), Config: config}, err, invalid)
}

// UpdateQueue changes the given settings of a queue.
func (r *ResourceManager) UpdateQueue(ctx context.Context, queue string, settings QueueSettings) error {
	name, err := r.point.fullName(queue)
	config, invalid := settings.wire()
	return r.point.call(ctx, &wire.UpdateQueueCall{Name: name, Config: config}, err, invalid)
}

// DeleteQueue deletes a queue with its messages and groups.
func (r *ResourceManager) DeleteQueue(ctx context.Context, queue string) error {
	name, err := r.point.fullName(queue)
	return r.point.call(ctx, &wire.DeleteQueueCall{Name: name}, err)
}

// PurgeQueue drops a queue's messages, and returns their number.
func (r *ResourceManager) PurgeQueue(ctx context.Context, queue string) (int64, error) {
	name, err := r.point.fullName(queue)
	call := &wire.PurgeQueueCall{Name: name}
	err = r.point.call(ctx, call, err)
	return call.Result, err
}

// ListQueues returns the full names of the queues in a namespace, or with "" in the current one.
func (r *ResourceManager) ListQueues(ctx context.Context, namespace string) ([]string, error) {
	call := &wire.ListQueuesCall{Namespace: cmp.Or(namespace, r.point.Namespace())}
	err := r.point.call(ctx, call, checkName("namespace", call.Namespace))
	return call.Result, err
}

// DescribeQueue returns the state of a queue. It stands for the standard's getQueueMetaData too.
func (r *ResourceManager) DescribeQueue(ctx context.Context, queue string) (QueueInfo, error) {
	name, err := r.point.fullName(queue)
	call := &wire.DescribeQueueCall{Name: name}
	if err := r.point.call(ctx, call, err); err != nil {
		return QueueInfo{}, err
	}
	q := call.Result
	return QueueInfo{
		q.Name, int(q.Partitions), q.Messages, q.Delayed, q.Expired, mapList(q.Offsets, rangeOf), q.Groups, q.Config,
		MessageCounts(wire.Value(q.Counts)), Backlog(wire.Value(q.Backlog)),
	}, nil
}

// Filter lets all groups of a queue get only messages that meet an SQL condition. "" removes the filter.
func (r *ResourceManager) Filter(ctx context.Context, queue, condition string) error {
	if condition == "" {
		return r.UpdateQueue(ctx, queue, QueueSettings{"filter": nil})
	}
	return r.UpdateQueue(ctx, queue, QueueSettings{"filter": condition})
}

// GetFilter returns the condition of a queue's filter, or "".
func (r *ResourceManager) GetFilter(ctx context.Context, queue string) (string, error) {
	info, err := r.DescribeQueue(ctx, queue)
	condition, _ := info.Settings["filter"].(string)
	return condition, err
}

// GroupInfo is the state of a group.
type GroupInfo struct {
	Name, Queue, DeadLetterQueue     string
	Lag, InFlight, Retrying, Expired int64
	Oldest                           time.Time // of the unsettled messages; zero without any
	Paused                           bool
	RateLimit                        float64 // messages a second; 0 for none

	// The group's settings, as in [ConsumerConfig].
	KeyOrder      bool
	InvisibleTime time.Duration
	Backoff       Backoff
	Filter        string

	Counts MessageCounts
}

func groupOf(g wire.GroupInfo) GroupInfo {
	return GroupInfo{
		g.Name, g.Queue, g.DeadLetterQueue, g.Lag, g.InFlight, g.Retrying, g.Expired,
		timeOf(wire.Value(g.OldestMS)), g.Paused, wire.Value(g.RateLimit),
		g.Config.Order == "key", durationOf(g.Config.InvisibleTime), backoffOf(g.Config.Backoff), wire.Value(g.Config.Filter),
		MessageCounts(wire.Value(g.Counts)),
	}
}

// groupQueue checks a group's name, and returns its queue's full name.
func (r *ResourceManager) groupQueue(queue, group string) (string, error) {
	name, err := r.point.fullName(queue)
	return name, cmp.Or(err, checkName("group", group))
}

// ListGroups returns the groups of a queue, or with "" of all queues.
func (r *ResourceManager) ListGroups(ctx context.Context, queue string) (_ []GroupInfo, err error) {
	if queue != "" {
		queue, err = r.point.fullName(queue)
	}
	call := &wire.ListGroupsCall{Queue: wire.Optional(queue)}
	err = r.point.call(ctx, call, err)
	return mapList(call.Result, groupOf), err
}

// DescribeGroup returns the state of a group.
func (r *ResourceManager) DescribeGroup(ctx context.Context, queue, group string) (GroupInfo, error) {
	name, err := r.groupQueue(queue, group)
	call := &wire.DescribeGroupCall{Queue: name, Group: group}
	err = r.point.call(ctx, call, err)
	return groupOf(call.Result), err
}

// DeleteGroup deletes a group.
func (r *ResourceManager) DeleteGroup(ctx context.Context, queue, group string) error {
	name, err := r.groupQueue(queue, group)
	return r.point.call(ctx, &wire.DeleteGroupCall{Queue: name, Group: group}, err)
}

// SeekGroup moves a group in all partitions, and ends its leases.
func (r *ResourceManager) SeekGroup(ctx context.Context, queue, group string, to Position) error {
	name, err := r.groupQueue(queue, group)
	return r.point.call(ctx, &wire.SeekGroupCall{Queue: name, Group: group, To: string(to)}, err)
}

// PauseGroup stops the deliveries to a group.
func (r *ResourceManager) PauseGroup(ctx context.Context, queue, group string) error {
	name, err := r.groupQueue(queue, group)
	return r.point.call(ctx, &wire.PauseGroupCall{Queue: name, Group: group, Paused: true}, err)
}

// ResumeGroup ends the pause of a group.
func (r *ResourceManager) ResumeGroup(ctx context.Context, queue, group string) error {
	name, err := r.groupQueue(queue, group)
	return r.point.call(ctx, &wire.PauseGroupCall{Queue: name, Group: group}, err)
}

// LimitGroup limits the messages that a group gets in a second. 0 removes the limit.
func (r *ResourceManager) LimitGroup(ctx context.Context, queue, group string, perSecond float64) error {
	name, err := r.groupQueue(queue, group)
	return r.point.call(ctx, &wire.LimitGroupCall{Queue: name, Group: group, RateLimit: wire.Optional(perSecond)}, err)
}

// DelayedInfo describes a message that is not due yet.
type DelayedInfo struct {
	MessageID, Key string
	Partition      int
	Due            time.Time
}

// ListDelayed returns up to limit messages of a queue that are not due yet.
func (r *ResourceManager) ListDelayed(ctx context.Context, queue string, limit int) ([]DelayedInfo, error) {
	name, err := r.point.fullName(queue)
	call := &wire.ListDelayedCall{Destination: name, Maximum: int64(limit)}
	err = r.point.call(ctx, call, err)
	return mapList(call.Result, func(d wire.DelayedInfo) DelayedInfo {
		return DelayedInfo{d.MessageID, wire.Value(d.MessageKey), int(d.Partition), timeOf(d.DueMS)}
	}), err
}
