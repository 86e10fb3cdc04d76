package main

import (
	"cmp"
	"iter"
	"strings"

	"openmessaging/oms"
)

func collect(messages iter.Seq2[*oms.Message, error]) (any, error) {
	all := []*oms.Message{}
	for m, err := range messages {
		if err != nil {
			return nil, err
		}
		all = append(all, m)
	}
	return all, nil
}

// read performs the operations that read without a group.
func (r *request) read(operation string) (any, error) {
	switch operation {
	case "createStreamingConsumer":
		c := r.point().CreateStreamingConsumer()
		return r.keep(c, c.Start(r.ctx))
	case "listStreams":
		return listed(get[*oms.StreamingConsumer](r, r.Streaming).ListStreams(r.ctx, r.Queue))
	case "seekStream":
		to := cmp.Or(map[string]oms.Position{"beginning": oms.Earliest, "end": oms.Latest}[r.To], oms.Position(r.To))
		return r.keep(get[*oms.StreamingConsumer](r, r.Streaming).Seek(r.ctx, r.Stream, to))
	case "walk":
		return r.walk(get[*oms.StreamingIterator](r, r.Iterator))
	case "browse":
		return collect(r.manager().Browse(r.ctx, r.Queue, r.position()))
	case "peek":
		return listed(r.manager().Peek(r.ctx, r.Queue, r.Group, r.limit(10)))
	case "deadLetters":
		return listed(r.manager().DeadLetters(r.ctx, r.Queue, r.Group, r.limit(1000)))
	case "table":
		table, err := r.manager().Table(r.ctx, r.Queue)
		bodies := object{}
		for key, m := range table {
			bodies[key] = string(m.Data)
		}
		return bodies, err
	}
	return nil, errUnknown
}

func (r *request) walk(it *oms.StreamingIterator) (any, error) {
	switch r.Step {
	case "next":
		return it.Next(r.ctx)
	case "previous":
		return it.Previous(r.ctx)
	case "hasNext":
		return it.HasNext(r.ctx)
	case "hasPrevious":
		return it.HasPrevious(r.ctx)
	case "nextPosition":
		return it.NextPosition(r.ctx)
	case "previousPosition":
		return it.PreviousPosition(r.ctx)
	}
	return nil, unsupported("the step " + r.Step)
}

func (r *request) manager() *oms.ResourceManager { return r.point().ResourceManager() }

func (r *request) settings() oms.QueueSettings {
	settings := oms.QueueSettings{}
	for name, value := range r.Config {
		settings[name] = plain(value)
	}
	return settings
}

func (r *request) manage(operation string) (any, error) {
	switch ctx, queue, group := r.ctx, r.Queue, r.Group; operation {
	case "createNamespace":
		return nil, r.manager().CreateNamespace(ctx, r.Name)
	case "deleteNamespace":
		return nil, r.manager().DeleteNamespace(ctx, r.Name)
	case "switchNamespace":
		return nil, r.manager().SwitchNamespace(ctx, r.Name)
	case "listNamespaces":
		return listed(r.manager().ListNamespaces(ctx))
	case "createQueue":
		partitions := 1
		return nil, r.manager().CreateQueue(ctx, queue, *cmp.Or(r.Partitions, &partitions), r.settings())
	case "updateQueue":
		return nil, r.manager().UpdateQueue(ctx, queue, r.settings())
	case "deleteQueue":
		return nil, r.manager().DeleteQueue(ctx, queue)
	case "purgeQueue":
		return r.manager().PurgeQueue(ctx, queue)
	case "listQueues":
		return listed(r.manager().ListQueues(ctx, r.Namespace))
	case "describeQueue":
		q, err := r.manager().DescribeQueue(ctx, queue)
		return object{"name": q.Name, "partitions": q.Partitions, "messages": q.Messages, "config": q.Settings}, err
	case "copyQueue":
		return nil, r.manager().CopyQueue(ctx, queue, r.Target)
	case "filter":
		return nil, r.manager().Filter(ctx, queue, r.SQL)
	case "getFilter":
		if condition, err := r.manager().GetFilter(ctx, queue); condition != "" || err != nil {
			return condition, err
		}
		return nil, nil
	case "listDelayed":
		delayed, err := r.manager().ListDelayed(ctx, queue, 1000)
		return each(delayed, func(d oms.DelayedInfo) string { return d.MessageID }), err
	case "listGroups":
		groups, err := r.manager().ListGroups(ctx, queue)
		return each(groups, func(g oms.GroupInfo) string { return g.Name }), err
	case "describeGroup":
		g, err := r.manager().DescribeGroup(ctx, queue, group)
		info := object{"name": g.Name, "lag": g.Lag, "inFlight": g.InFlight, "paused": g.Paused, "rateLimit": nil}
		if g.RateLimit > 0 {
			info["rateLimit"] = g.RateLimit
		}
		return info, err
	case "deleteGroup":
		return nil, r.manager().DeleteGroup(ctx, queue, group)
	case "seekGroup":
		return nil, r.manager().SeekGroup(ctx, queue, group, oms.Position(r.To))
	case "pauseGroup":
		return nil, r.manager().PauseGroup(ctx, queue, group)
	case "resumeGroup":
		return nil, r.manager().ResumeGroup(ctx, queue, group)
	case "limitGroup":
		return nil, r.manager().LimitGroup(ctx, queue, group, r.PerSecond)
	case "redrive":
		return r.manager().Redrive(ctx, queue, group)
	case "routing":
		return nil, r.manager().Routing(ctx, r.Source, r.Target)
	case "createRouting":
		return nil, r.createRouting()
	case "deleteRouting":
		return nil, r.manager().DeleteRouting(ctx, r.Name)
	case "listRoutings":
		routings, err := r.manager().ListRoutings(ctx)
		return each(routings, func(i oms.RoutingInfo) string { return i.Name }), err
	case "createSchedule":
		return nil, r.manager().CreateSchedule(ctx, oms.ScheduleConfig{
			Name: r.Name, Message: &oms.Message{Destination: queue, Data: r.Data}, Every: r.Every.duration(), Cron: r.Cron, Count: r.Count,
		})
	case "pauseSchedule":
		return nil, r.manager().PauseSchedule(ctx, r.Name)
	case "deleteSchedule":
		return nil, r.manager().DeleteSchedule(ctx, r.Name)
	case "listSchedules":
		schedules, err := r.manager().ListSchedules(ctx)
		return each(schedules, func(s oms.ScheduleInfo) string { return s.Name }), err
	}
	return nil, errUnknown
}

func (r *request) createRouting() error {
	config := oms.RoutingConfig{Name: r.Name, Source: r.Source, Targets: r.Targets}
	for _, operator := range r.Operators {
		condition, isFilter := strings.CutPrefix(operator, "filter ")
		if !isFilter {
			return unsupported("the operator " + operator)
		}
		config.Operators = append(config.Operators, oms.FilterOperator(condition))
	}
	return r.manager().CreateRouting(r.ctx, config)
}
