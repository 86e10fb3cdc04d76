package main

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"time"

	"openmessaging/oms"
)

type producer struct {
	*oms.Producer
	facts
	checks journal[string]
}

func resultOf(r oms.SendResult) object {
	result := object{
		"messageId": r.MessageID(), "destination": r.Destination, "partition": r.Partition, "offset": nil,
		"storeTimestamp": r.StoreTime.UnixMilli(), "durability": r.Durability, "duplicate": r.Duplicate,
	}
	if r.Offset >= 0 {
		result["offset"] = r.Offset
	}
	return result
}

func (r *request) producer() *producer { return get[*producer](r, r.Producer) }

func (r *request) produce(operation string) (any, error) {
	// Only a document can state this header, and a send would pass over it.
	for _, m := range append(r.Messages, r.Message) {
		if m != nil && m.TransactionID() != "" {
			return nil, unsupported("a sender's transactionId")
		}
	}
	switch operation {
	case "createProducer":
		return r.keep(r.createProducer())
	case "createMessage":
		return r.createMessage()
	case "send":
		if r.Message != nil {
			result, err := r.producer().Send(r.ctx, r.Message)
			return object{"results": []object{resultOf(result)}, "messages": []*oms.Message{r.Message}}, err
		}
		results, err := r.producer().SendBatch(r.ctx, r.Messages)
		return object{"results": each(results, resultOf), "messages": r.Messages}, err
	case "sendTo":
		m := &oms.Message{Destination: r.Queue, Data: r.Data}
		if r.DeliverAt != nil {
			m.Delay = time.Until(time.UnixMilli(*r.DeliverAt))
		}
		_, err := r.point().Send(r.ctx, m)
		return nil, err
	case "forward":
		messages, err := r.delivered(r.Receipt)
		if err == nil {
			messages[0].Destination = r.Queue
			_, err = r.producer().Send(r.ctx, messages[0])
		}
		return nil, err
	case "sendAsync":
		return r.keep(r.producer().SendAsync(r.ctx, r.Message), nil)
	case "future":
		ctx, cancel := r.limited(10)
		defer cancel()
		result, err := get[*oms.Future](r, r.Future).Wait(ctx)
		return object{"result": resultOf(result), "isDone": true, "isCancelled": false}, err
	case "sendOneway":
		for _, m := range r.Messages {
			r.producer().SendOneway(r.ctx, m)
		}
		return nil, nil
	case "sendOnce":
		if r.Sequence == nil {
			result, err := r.producer().SendOnce(r.ctx, r.Key, r.Message)
			return resultOf(result), err
		}
		results, err := r.producer().SendSequence(r.ctx, *r.Sequence, r.Message)
		if err != nil {
			return nil, err
		}
		return resultOf(results[0]), nil
	case "lastSequence":
		return r.producer().LastSequence(r.Queue)
	case "cancelDelayed":
		return r.producer().CancelDelayed(r.ctx, r.Queue, r.MessageID)
	case "reschedule":
		return r.producer().Reschedule(r.ctx, r.Queue, r.MessageID, time.Now().Add(r.Delay.duration()))
	}
	return r.transact(operation)
}

func (r *request) transact(operation string) (any, error) {
	switch operation {
	case "prepare":
		prepared, err := r.producer().Prepare(r.ctx, r.Message)
		handle, err := r.keep(prepared, err)
		if err != nil {
			return nil, err
		}
		return object{"transaction": handle, "messageId": prepared.MessageID, "transactionId": prepared.TransactionID}, nil
	case "checks":
		ctx, cancel := r.limited(10)
		defer cancel()
		return r.producer().checks.awaitCount(ctx, r.Count), nil
	case "begin":
		return r.keep(r.producer().Begin(), nil)
	case "transactionSend":
		return nil, get[*oms.Transaction](r, r.Transaction).Send(r.ctx, r.Message)
	case "transactionAck":
		messages, err := r.delivered(r.Receipts...)
		if err != nil {
			return nil, err
		}
		return nil, get[*oms.Transaction](r, r.Transaction).Ack(messages...)
	case "commit":
		if prepared, is := get[any](r, r.Transaction).(*oms.TransactionalResult); is {
			return nil, prepared.Commit(r.ctx)
		}
		_, err := get[*oms.Transaction](r, r.Transaction).Commit(r.ctx)
		return nil, err
	case "rollback":
		if prepared, is := get[any](r, r.Transaction).(*oms.TransactionalResult); is {
			return nil, prepared.Rollback(r.ctx)
		}
		return nil, get[*oms.Transaction](r, r.Transaction).Rollback()
	}
	return nil, errUnknown
}

func (r *request) createProducer() (_ *producer, err error) {
	p, times := &producer{point: r.point()}, r.CheckTimes
	config := oms.ProducerConfig{
		Name: r.Name, Linger: r.Linger.duration(), Compression: oms.Compression(r.Compression), ProducerID: r.ProducerID,
		Check: oms.TransactionCheck{
			First: times.First.duration(), Interval: times.Interval.duration(), Limit: times.Limit, Expire: times.Expire.duration(),
		},
	}
	if r.Check != "" {
		config.CheckListener = func(_ context.Context, m *oms.Message) (oms.TransactionState, error) {
			switch p.checks.add(m.TransactionID()); r.Check {
			case "commit":
				return oms.TransactionCommit, nil
			case "rollback":
				return oms.TransactionRollback, nil
			case "raise":
				return oms.TransactionCommit, errors.New("the check fails, as it was told to")
			}
			return oms.TransactionUnknown, nil
		}
	}
	if p.Producer, err = p.point.CreateProducer(config); err != nil {
		return nil, err
	}
	for _, i := range r.Interceptors {
		i.hooks = &p.hooks
		p.AddInterceptor(i)
	}
	if r.Start == false {
		return p, nil
	}
	return p, p.Start(r.ctx)
}

func (r *request) createMessage() (any, error) {
	m, err := r.producer().CreateMessage(r.Queue, r.Data)
	if err != nil {
		return nil, err
	}
	header, properties := object{"destination": m.Destination}, object{}
	maps.Copy(header, r.Header)
	maps.Copy(properties, r.Properties)
	document, err := json.Marshal(object{"message": object{"version": oms.SpecVersion, "header": header, "properties": properties, "data": m.Data}})
	if err != nil {
		return nil, err
	}
	return m, m.UnmarshalJSON(document)
}
