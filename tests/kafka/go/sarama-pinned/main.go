// Uses sarama pinned to a release of Kafka: sarama-pinned ADDRESS TOPIC RELEASE negotiate|silent
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/IBM/sarama"
)

var addresses, topic = os.Args[1:2], os.Args[2]

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func until(isDone func() bool) {
	for !isDone() {
		time.Sleep(20 * time.Millisecond)
	}
}

func pinned() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = must(sarama.ParseKafkaVersion(os.Args[3]))
	config.ApiVersionsRequest = os.Args[4] == "negotiate"
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	config.Consumer.MaxWaitTime = 100 * time.Millisecond
	return config
}

func send(producer sarama.SyncProducer, value string) int64 {
	_, offset, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)})
	return must(offset, err)
}

func produce(acks sarama.RequiredAcks, value string) {
	config := pinned()
	config.Producer.RequiredAcks = acks
	producer := must(sarama.NewSyncProducer(addresses, config))
	send(producer, value)
	check(producer.Close())
}

// Aborts one transaction and commits another. Returns the offset of the committed message.
func transact(group string) int64 {
	config := pinned()
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Transaction.ID = topic
	config.Net.MaxOpenRequests = 1
	producer := must(sarama.NewSyncProducer(addresses, config))
	defer producer.Close()
	run := func(value string, offset int64, end func() error) int64 {
		check(producer.BeginTxn())
		at := send(producer, value)
		check(producer.AddOffsetsToTxn(map[string][]*sarama.PartitionOffsetMetadata{topic: {{Offset: offset}}}, group))
		return must(at, end())
	}
	run("aborted", 1, producer.AbortTxn)
	return run("committed", 2, producer.CommitTxn)
}

// A member of a group that leaves after so many messages.
type member int

func (member) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (member) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (count member) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for range count {
		one := <-claim.Messages()
		fmt.Printf("read %s\n", one.Value)
		session.MarkMessage(one, "")
	}
	session.Commit()
	return nil
}

func main() {
	client := must(sarama.NewClient(addresses, pinned()))
	admin := must(sarama.NewClusterAdminFromClient(client))
	defer admin.Close()
	committed := func(group string) int64 {
		return must(admin.ListConsumerGroupOffsets(group, map[string][]int32{topic: {0}})).GetBlock(topic, 0).Offset
	}
	check(admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1}, false))
	produce(sarama.NoResponse, "without acks")
	until(func() bool { return must(client.GetOffset(topic, 0, sarama.OffsetNewest)) == 1 })
	produce(sarama.WaitForAll, "with acks")
	last := transact(topic + "-txn")

	group := must(sarama.NewConsumerGroup(addresses, topic, pinned()))
	check(group.Consume(context.Background(), []string{topic}, member(3)))
	check(group.Close())
	fmt.Println("the group is behind by", last+1-committed(topic))
	until(func() bool { return committed(topic+"-txn") >= 0 })
	fmt.Println("the transaction has committed offset", committed(topic+"-txn"))
	check(admin.DeleteTopic(topic))
}
