package oms

import (
	"cmp"
	"context"
	"time"

	"openmessaging/oms/internal/wire"
)

// maxCatchUp is how many missed occurrences a schedule sends late.
const maxCatchUp = 1000

// ScheduleConfig describes a schedule, by which the server sends a message again and again. It has Every or Cron.
type ScheduleConfig struct {
	Name       string
	Message    *Message
	Every      time.Duration
	Cron       string
	Zone       string    // of Cron; the default is UTC
	Start, End time.Time // optional
	Count      int       // of messages, after which it ends; 0 for no limit
	Replace    bool      // whether it may replace a schedule of that name
}

// ScheduleInfo is the state of a schedule.
type ScheduleInfo struct {
	Name, Queue string
	Next        time.Time // zero if it has ended
	Sent        int64
	Paused      bool
	Problem     string // why it cannot send, if it cannot
}

// CreateSchedule creates a schedule.
func (r *ResourceManager) CreateSchedule(ctx context.Context, config ScheduleConfig) error {
	if config.Message == nil {
		return badArgument("message", "the schedule has no message")
	}
	queue, err := r.point.fullName(config.Message.Destination)
	record, invalid := appendRecord(nil, config.Message, "", r.point.MaxBodyBytes())
	return r.point.call(ctx, &wire.CreateScheduleCall{Replace: config.Replace, Spec: wire.ScheduleSpec{
		Name: config.Name, Queue: queue, Record: record, Cron: config.Cron, Zone: cmp.Or(config.Zone, "UTC"),
		EveryMS: config.Every.Milliseconds(), StartMS: millisOf(config.Start), EndMS: millisOf(config.End),
		Count: int64(config.Count), CatchUp: maxCatchUp,
	}}, checkName("name", config.Name), err, invalid)
}

// PauseSchedule stops a schedule's sends.
func (r *ResourceManager) PauseSchedule(ctx context.Context, name string) error {
	return r.point.call(ctx, &wire.PauseScheduleCall{Name: name, Paused: true})
}

// ResumeSchedule ends the pause of a schedule.
func (r *ResourceManager) ResumeSchedule(ctx context.Context, name string) error {
	return r.point.call(ctx, &wire.PauseScheduleCall{Name: name})
}

// DeleteSchedule deletes a schedule.
func (r *ResourceManager) DeleteSchedule(ctx context.Context, name string) error {
	return r.point.call(ctx, &wire.DeleteScheduleCall{Name: name})
}

// ListSchedules returns all schedules.
func (r *ResourceManager) ListSchedules(ctx context.Context) ([]ScheduleInfo, error) {
	call := new(wire.ListSchedulesCall)
	err := r.point.call(ctx, call)
	return mapList(call.Result, func(s wire.ScheduleInfo) ScheduleInfo {
		return ScheduleInfo{s.Name, s.Queue, timeOf(wire.Value(s.NextMS)), s.Sent, s.Paused, wire.Value(s.Problem)}
	}), err
}
