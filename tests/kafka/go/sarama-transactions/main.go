// Interprets the commands of transactional/interpreters.py with sarama.
package main

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

var (
	addresses, topic = os.Args[1:2], os.Args[2]
	input            = topic + "-in"
	client           = must(sarama.NewClient(addresses, sarama.NewConfig()))
	producers        = map[string]sarama.SyncProducer{}
	consumer         sarama.PartitionConsumer
	levels           = map[string]sarama.IsolationLevel{
		"read_committed": sarama.ReadCommitted, "read_uncommitted": sarama.ReadUncommitted,
	}
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func number(word string) int64 { return must(strconv.ParseInt(word, 10, 64)) }

func initialise(name, id string, timeoutMs int64) (err error) {
	config := sarama.NewConfig()
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.Transaction.ID = topic + "-" + id
	config.Producer.Transaction.Timeout = time.Duration(timeoutMs) * time.Millisecond
	config.Net.MaxOpenRequests = 1
	producers[name], err = sarama.NewSyncProducer(addresses, config)
	return err
}

func end(isolation string) int64 {
	request := &sarama.OffsetRequest{Version: 2, IsolationLevel: levels[isolation]}
	request.AddBlock(topic, 0, sarama.OffsetNewest, 1)
	return must(must(client.Leader(topic, 0)).GetAvailableOffsets(request)).GetBlock(topic, 0).Offset
}

func open(partition int32, isolation string, offset int64) (err error) {
	if consumer != nil {
		consumer.AsyncClose()
	}
	config := sarama.NewConfig()
	config.Consumer.IsolationLevel = levels[isolation]
	config.Consumer.Return.Errors = true
	consumer, err = must(sarama.NewConsumer(addresses, config)).ConsumePartition(topic, partition, offset)
	return err
}

func run(verb string, words []string) (any, error) {
	switch verb {
	case "init":
		return "ok", initialise(words[0], words[1], number(words[2]))
	case "begin":
		return "ok", producers[words[0]].BeginTxn()
	case "commit":
		return "ok", producers[words[0]].CommitTxn()
	case "abort":
		return "ok", producers[words[0]].AbortTxn()
	case "send":
		_, offset, err := producers[words[0]].SendMessage(&sarama.ProducerMessage{
			Topic: topic, Partition: int32(number(words[1])), Value: sarama.StringEncoder(words[2]),
		})
		return offset, err
	case "offsets":
		offsets := map[string][]*sarama.PartitionOffsetMetadata{input: {{Offset: number(words[1])}}}
		return "ok", producers[words[0]].AddOffsetsToTxn(offsets, topic)
	case "committed":
		admin := must(sarama.NewClusterAdminFromClient(client))
		found := must(admin.ListConsumerGroupOffsets(topic, map[string][]int32{input: {0}}))
		return found.GetBlock(input, 0).Offset, nil
	case "end":
		return end(words[0]), nil
	case "open":
		return "ok", open(int32(number(words[0])), words[1], number(words[2]))
	case "next":
		select {
		case one := <-consumer.Messages():
			return fmt.Sprintf("%d=%s", one.Offset, one.Value), nil
		case err := <-consumer.Errors():
			return nil, err.Err
		}
	case "position":
		return "unknown", nil
	}
	panic(verb)
}

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if answer, err := run(words[0], words[1:]); err != nil {
			fmt.Println("error", strings.ReplaceAll(err.Error(), topic, "TOPIC"))
		} else {
			fmt.Println(answer)
		}
	}
}
