// A program with sarama that prints what it saw: sarama ADDRESS TOPIC
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/IBM/sarama"
)

const nowMs, each = 1_750_000_000_000, 10

var (
	addresses, topic = os.Args[1:2], os.Args[2]
	codecs           = []sarama.CompressionCodec{
		sarama.CompressionNone, sarama.CompressionGZIP, sarama.CompressionSnappy,
		sarama.CompressionLZ4, sarama.CompressionZSTD,
	}
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func produce(round int, codec sarama.CompressionCodec) {
	config := sarama.NewConfig()
	config.Producer.Compression = codec
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Retry.Max = 50
	config.Net.MaxOpenRequests = 1
	producer := must(sarama.NewSyncProducer(addresses, config))
	defer producer.Close()
	for n := round * each; n < (round+1)*each; n++ {
		fmt.Println(producer.SendMessage(&sarama.ProducerMessage{
			Topic:     topic,
			Key:       sarama.StringEncoder(fmt.Sprint("key", n)),
			Value:     sarama.StringEncoder(codec.String()),
			Headers:   []sarama.RecordHeader{{Key: []byte("n"), Value: []byte{byte(n)}}},
			Timestamp: time.UnixMilli(nowMs + int64(n)),
		}))
	}
}

// A member of a group that leaves after so many messages.
type member int

func (member) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (member) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (count member) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for range count {
		one := <-claim.Messages()
		fmt.Printf("%d %s=%s %d %v\n", one.Offset, one.Key, one.Value, one.Timestamp.UnixMilli(), *one.Headers[0])
		session.MarkMessage(one, "seen")
	}
	session.Commit()
	return nil
}

func consume(count int) {
	config := sarama.NewConfig()
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	group := must(sarama.NewConsumerGroup(addresses, topic, config))
	defer group.Close()
	fmt.Println("consumed:", group.Consume(context.Background(), []string{topic}, member(count)))
}

func main() {
	client := must(sarama.NewClient(addresses, sarama.NewConfig()))
	admin := must(sarama.NewClusterAdminFromClient(client))
	defer admin.Close()
	detail := &sarama.TopicDetail{NumPartitions: 1, ReplicationFactor: 1}
	fmt.Println("create:", admin.CreateTopic(topic, detail, false))
	fmt.Println("again:", errors.Is(admin.CreateTopic(topic, detail, false), sarama.ErrTopicAlreadyExists))
	for round, codec := range codecs {
		produce(round, codec)
	}
	consume(2 * each)
	consume(3 * each)
	for _, at := range []int64{sarama.OffsetOldest, sarama.OffsetNewest, nowMs + 25, nowMs + 1000} {
		fmt.Println(client.GetOffset(topic, 0, at))
	}
	_, err := must(sarama.NewConsumerFromClient(client)).ConsumePartition(topic, 0, 1000)
	fmt.Println("beyond the end:", err)
	committed := must(admin.ListConsumerGroupOffsets(topic, nil)).GetBlock(topic, 0)
	fmt.Println("committed:", committed.Offset, committed.Metadata)
	fmt.Println("delete group:", admin.DeleteConsumerGroup(topic))
	fmt.Println("delete topic:", admin.DeleteTopic(topic))
}
