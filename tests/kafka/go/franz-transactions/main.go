// Interprets the commands of transactional/interpreters.py with franz-go.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

var (
	ctx            = context.Background()
	address, topic = os.Args[1], os.Args[2]
	input          = topic + "-in"
	admin          = kadm.NewClient(must(kgo.NewClient(options()...)))
	sessions       = map[string]*kgo.GroupTransactSession{}
	consumer       *kgo.Client
	position       int64
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func number(word string) int64 { return must(strconv.ParseInt(word, 10, 64)) }

func options(more ...kgo.Opt) []kgo.Opt {
	return append(more, kgo.SeedBrokers(address), kgo.MetadataMinAge(100*time.Millisecond))
}

// Only a group member can add offsets to a transaction. The first producer joins the group TOPIC.
func initialise(name, id string, timeoutMs int64) error {
	group := topic + "-" + name
	if len(sessions) == 0 {
		group = topic
	}
	sessions[name] = must(kgo.NewGroupTransactSession(options(
		kgo.TransactionalID(topic+"-"+id), kgo.TransactionTimeout(time.Duration(timeoutMs)*time.Millisecond),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ConsumerGroup(group), kgo.ConsumeTopics(input),
	)...))
	_, _, err := sessions[name].Client().ProducerID(ctx)
	return err
}

func open(partition int32, isolation string, offset int64) {
	if consumer != nil {
		consumer.Close()
	}
	level := kgo.ReadUncommitted()
	if isolation == "read_committed" {
		level = kgo.ReadCommitted()
	}
	from := map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().At(offset)}}
	// With franz-go, a program that wants to reach the end of a partition keeps control records.
	consumer = must(kgo.NewClient(options(
		kgo.ConsumePartitions(from), kgo.FetchIsolationLevel(level), kgo.KeepControlRecords(),
	)...))
	position = offset
}

// Polls until there is a message, or until the position has reached the limit.
func poll(limit int64) (any, error) {
	for position < limit {
		fetches := consumer.PollRecords(ctx, 1)
		if err := fetches.Err(); err != nil {
			return nil, err
		}
		for _, one := range fetches.Records() {
			position = one.Offset + 1
			if !one.Attrs.IsControl() {
				return fmt.Sprintf("%d=%s", one.Offset, one.Value), nil
			}
		}
	}
	return position, nil
}

func run(verb string, words []string) (any, error) {
	switch verb {
	case "init":
		return "ok", initialise(words[0], words[1], number(words[2]))
	case "begin":
		return "ok", sessions[words[0]].Begin()
	case "commit":
		committed, err := sessions[words[0]].End(ctx, kgo.TryCommit)
		if err == nil && !committed {
			err = fmt.Errorf("aborted")
		}
		return "ok", err
	case "abort":
		_, err := sessions[words[0]].End(ctx, kgo.TryAbort)
		return "ok", err
	case "send":
		record := &kgo.Record{Topic: topic, Partition: int32(number(words[1])), Value: []byte(words[2])}
		err := sessions[words[0]].ProduceSync(ctx, record).FirstErr()
		return record.Offset, err
	case "offsets":
		return "ok", sessions[words[0]].PollRecords(ctx, 1).Err()
	case "committed":
		found, err := admin.FetchOffsets(kadm.RequireStable(ctx), topic)
		return found[input][0].At, err
	case "end":
		list := admin.ListEndOffsets
		if words[0] == "read_committed" {
			list = admin.ListCommittedOffsets
		}
		found, err := list(ctx, topic)
		return found[topic][0].Offset, err
	case "open":
		open(int32(number(words[0])), words[1], number(words[2]))
		return "ok", nil
	case "next":
		return poll(1 << 62)
	case "position":
		return poll(number(words[0]))
	}
	panic(verb)
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if answer, err := run(words[0], words[1:]); err != nil {
			fmt.Println("error", err)
		} else {
			fmt.Println(answer)
		}
	}
}
