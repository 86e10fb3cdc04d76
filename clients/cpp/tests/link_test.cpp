// URLs, the rules on strangers, a server that follows a script, and TLS and users with a real one.
#include <arpa/inet.h>
#include <gtest/gtest.h>
#include <poll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>
#include <future>
#include <nlohmann/json.hpp>

#include "client.hpp"
#include "cluster.hpp"
#include "frames.hpp"
#include "settings.hpp"
#include "support.hpp"
#include "transport.hpp"

namespace oms::detail {
namespace {

using wire::Blob;
using wire::FrameKind;

constexpr int packed_empty_list = 0x90;

int code_of(const std::function<void()>& action) {
    try {
        action();
    } catch (const RuntimeException& error) {
        return static_cast<int>(error.code());
    }
    return 0;
}

// Settings do not dial.
int code_of_settings(const std::string& url, KeyValue attributes = {}) {
    return code_of([&] { const Settings settings(url, {.attributes = std::move(attributes)}); });
}

TEST(Url, Vectors) {
    const auto vectors = nlohmann::json::parse(std::ifstream(OMS_VECTORS "/urls.json"));
    for (const auto& each : vectors["valid"]) {
        const std::string text = each["url"];
        SCOPED_TRACE(text);
        const auto url = parse_url(text);
        EXPECT_EQ(url.driver, each["driver"].get<std::string>());
        EXPECT_EQ(code_of_settings(text), url.driver == "oms" ? 0 : 10000);
        if (!each["path"].is_null()) continue;
        const auto field = [&](const char* name) { return each[name].is_null() ? "" : each[name].get<std::string>(); };
        EXPECT_EQ(url.account, field("account_id"));
        EXPECT_EQ(url.region, field("region"));
        EXPECT_EQ(url.name_space, field("namespace"));
        EXPECT_EQ(url.access_points, field("access_points"));
        std::vector<Address> hosts;
        for (const auto& host : each["hosts"]) {
            const auto& port = host[1].is_null() ? vectors["default_ports"]["oms"] : host[1];
            hosts.push_back({host[0].get<std::string>(), port.get<std::uint16_t>()});
        }
        EXPECT_TRUE(url.hosts == hosts);
    }
    for (const auto& each : vectors["invalid"]) {
        const std::string text = each["url"];
        const bool local = text.starts_with("oms:embedded:") || text.starts_with("oms:memory:");
        const auto code = code_of_settings(text);
        EXPECT_TRUE(code == 10001 || (local && code == 10000)) << text;
    }
}

TEST(Url, OptionsAndAttributes) {
    const Settings settings("oms://me@a,b:1?CONSUMER_ID=x%20y&OPERATION_TIMEOUT=1500&TLS=true",
                            {.attributes = {{"CONSUMER_ID", "other"}, {"ACCOUNT_KEY", "secret"}}});
    EXPECT_EQ(settings.text("CONSUMER_ID"), "x y");
    EXPECT_EQ(settings.region + settings.account + settings.key(), "localmesecret");
    EXPECT_EQ(settings.operation_timeout.count(), 1500);
    EXPECT_TRUE(settings.tls);
    EXPECT_FALSE(settings.attributes.contains("ACCOUNT_KEY"));
    for (const auto* url :
         {"oms://me:pw@h", "oms://h?ACCOUNT_KEY=k", "oms://h?tls=true", "oms://h?TLS=%2", "oms://h?"}) {
        EXPECT_EQ(code_of_settings(url), 10001) << url;
    }
    for (const auto* url : {"oms://h?TLS=maybe", "oms://h?OPERATION_TIMEOUT=0", "oms://h?TLS=false&TLS_AUTHORITY=a"}) {
        EXPECT_EQ(code_of_settings(url), 1418) << url;
    }
    EXPECT_EQ(code_of_settings("oms://h", {{"TLS_AUTORITY", "a"}}), 1418);
}

/// The outcome of probing a node. Each letter of `members` is a host.
Judge::Probed node(std::string id, std::int64_t term, bool serving, const std::string& members) {
    wire::ClusterView view{.name = "shop", .term = term, .serving = serving, .id = std::move(id)};
    for (const char host : members) view.nodes[{host}] = {std::string{host}, 1};
    return {.view = view};
}

TEST(Judge, PassesOverStrangers) {
    const Address a{"a", 1}, b{"b", 1}, c{"c", 1};
    Judge judge({a, b, c});
    Judge::Probes probes{{a, node("other", 9, true, "axy")}};
    EXPECT_FALSE(judge.conclude(probes, 0).is_final);
    probes[b] = node("ours", 2, false, "abcd");
    EXPECT_TRUE(is_not_leader(judge.conclude(probes, 0).trouble));
    EXPECT_EQ(judge.addresses().size(), 4U);
    probes[c] = node("ours", 2, true, "abc");
    EXPECT_TRUE(judge.conclude(probes, 0).found == std::vector{c});
    EXPECT_TRUE(judge.conclude(probes, 3).found.empty());
    EXPECT_NE(judge.objection(std::nullopt), "");
    EXPECT_NE(judge.objection(node("restored", 3, true, "abc").view), "");
    EXPECT_NE(judge.objection(node("", 0, false, "axy").view), "");
    EXPECT_EQ(judge.objection(node("", 0, false, "abx").view), "");

    const auto tie = Judge({a, b}).conclude({{a, node("1", 1, true, "a")}, {b, node("2", 1, true, "b")}}, 0);
    EXPECT_TRUE(tie.is_final && tie.found.empty());
    EXPECT_EQ(Judge({a, b}).conclude({{a, {}}, {b, {}}}, 0).found.size(), 2U);
}

Bytes framed(FrameKind kind, std::uint32_t request, Bytes body = {}) {
    Output output;
    output.add(kind, request, {Blob::of(std::move(body))});
    Bytes bytes;
    for (const auto& piece : output.take()) bytes.insert(bytes.end(), piece.bytes.begin(), piece.bytes.end());
    return bytes;
}

TEST(Frames, ArriveInAnyPieces) {
    for (const std::size_t step : {7U, 4099U, 1U << 30}) {
        for (const std::size_t size : {0U, 1U, 20'000U, step > 7 ? 2'500'000U : 2U}) {
            Bytes body(size);
            for (std::size_t i = 0; i < size; i += 97) body[i] = static_cast<std::byte>(i);
            auto bytes = framed(FrameKind::result, 5, body);
            const auto ping = framed(FrameKind::ping, 6);
            bytes.insert(bytes.end(), ping.begin(), ping.end());
            FrameReader reader;
            reader.max_frame_bytes = size + 8;
            std::vector<Frame> frames;
            for (std::size_t at = 0; at < bytes.size();) {
                const auto space = reader.space();
                const auto count = std::min({step, space.size(), bytes.size() - at});
                std::copy_n(&bytes[at], count, space.data());
                reader.arrived(count);
                at += count;
                while (const auto frame = reader.next()) frames.push_back(*frame);
            }
            ASSERT_EQ(frames.size(), 2U);
            EXPECT_TRUE(Bytes(frames[0].body.bytes.begin(), frames[0].body.bytes.end()) == body);
            EXPECT_EQ(frames[1].request, 6U);
        }
    }
}

AccessPointOptions quiet(KeyValue attributes = {}) {
    return {.attributes = std::move(attributes), .log = [](LogLevel, std::string_view) {}};
}

/// A test that plays the server, on a port of the loopback.
class Scripted : public ::testing::Test {
protected:
    Scripted() {
        sockaddr_in address{};
        address.sin_family = AF_INET;
        address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
        socklen_t size = sizeof address;
        auto* any = reinterpret_cast<sockaddr*>(&address);
        if (bind(listener, any, size) != 0 || listen(listener, 8) != 0 || getsockname(listener, any, &size) != 0) {
            throw std::runtime_error("cannot listen");
        }
        port = std::to_string(ntohs(address.sin_port));
    }
    ~Scripted() override {
        close(peer);
        close(listener);
    }

    static int readable(int descriptor) {
        pollfd wanted{descriptor, POLLIN, 0};
        if (poll(&wanted, 1, 60'000) != 1) throw std::runtime_error("the client does nothing");
        return descriptor;
    }

    Frame expect(FrameKind kind) {
        for (;;) {
            if (const auto frame = reader.next()) {
                if (frame->kind == kind) return *frame;
                throw std::runtime_error("got a frame of kind " + std::to_string(static_cast<int>(frame->kind)));
            }
            const auto space = reader.space();
            const auto count = read(readable(peer), space.data(), space.size());
            if (count <= 0) throw std::runtime_error("the client has disconnected");
            reader.arrived(static_cast<std::size_t>(count));
        }
    }

    void say(const Bytes& bytes) const { ::send(peer, bytes.data(), bytes.size(), MSG_NOSIGNAL); }

    /// Answers a CALL with a small number, or with nil.
    void answer(const std::string& operation, int packed = 0xc0) {
        const auto frame = expect(FrameKind::call);
        EXPECT_EQ(wire::decode<wire::Call>(frame.body).operation, operation);
        say(framed(FrameKind::result, frame.request, {std::byte{0x91}, static_cast<std::byte>(packed)}));
    }

    /// Takes the next connection, and only then closes the last.
    wire::Hello greet(const Bytes& reply) {
        close(std::exchange(peer, accept(readable(listener), nullptr, nullptr)));
        reader = {};
        auto hello = wire::decode<wire::Hello>(expect(FrameKind::hello).body);
        say(reply);
        return hello;
    }

    static Bytes welcome(std::int64_t heartbeat_ms = 600'000) {
        return framed(FrameKind::welcome, 1, wire::encode(wire::Welcome{1, "", {}, 1000, 2000, heartbeat_ms, 50'000}));
    }

    std::future<void> dial(const std::string& host = "127.0.0.1", const KeyValue& attributes = {}) {
        return std::async(std::launch::async, [=, this] {
            client = Client::of(point.emplace("oms://" + host + ":" + port, quiet(attributes)));
        });
    }

    void connect(const Bytes& reply = welcome()) {
        auto connected = dial();
        channel = greet(reply).channel;
        connected.get();
    }

    std::shared_ptr<Subscription> subscribe() {
        auto subscribed = std::async(std::launch::async, [&] { return client->subscribe({}, client->deadline()); });
        answer("subscribe", 1);
        return subscribed.get();
    }

    /// The future has the code of the outcome.
    std::future<int> send(const std::string& queue, Clock::time_point deadline = no_deadline) {
        auto code = std::make_shared<std::promise<int>>();
        client->send({{.destination = queue}}, {}, false, deadline, [code](std::exception_ptr error, const auto&) {
            code->set_value(error ? code_of([&] { std::rethrow_exception(error); }) : 0);
        });
        return code->get_future();
    }

    int listener = socket(AF_INET, SOCK_STREAM, 0), peer = -1;
    std::string port, channel;
    FrameReader reader;
    std::optional<AccessPoint> point;
    std::shared_ptr<Client> client;
};

TEST_F(Scripted, BadGreetingsAreErrors) {
    for (const auto& reply : {Bytes(12, std::byte{0xff}), Bytes(12), welcome(0), framed(FrameKind::welcome, 1),
                              framed(FrameKind::stored, 1), framed(FrameKind::error, 0, Bytes(999, std::byte{0x91}))}) {
        auto connected = dial();
        greet(reply);
        EXPECT_EQ(code_of([&] { connected.get(); }), 10000);
    }
}

TEST_F(Scripted, KeyNeedsTlsUnlessTheHostIsCertainlyLocal) {
    // Only the resolver knows that this is the test's own port.
    EXPECT_EQ(code_of([&] { dial("127.1", {{"ACCOUNT_KEY", "k"}}).get(); }), 1418);
    auto connected = dial("127.1", {{"ACCOUNT_KEY", "k"}, {"ALLOW_CLEARTEXT", true}});
    EXPECT_EQ(greet(welcome()).key, "k");
    connected.get();
}

TEST_F(Scripted, WaitsForAnElection) {
    const auto node_in = [&](std::int64_t term, bool serving) {
        wire::Welcome welcome{.version = 1,
                              .cluster = wire::ClusterView{.name = "shop", .term = term, .serving = serving}};
        welcome.cluster->nodes["a"] = {"127.0.0.1", std::stoi(port)};
        // A node that does not serve has no limits.
        if (serving) welcome.max_body_bytes = welcome.max_frame_bytes = welcome.heartbeat_ms = 600'000;
        return framed(FrameKind::welcome, 1, wire::encode(welcome));
    };
    auto connected = dial();
    greet(framed(FrameKind::error, 0, wire::encode(wire::Refusal{1503, "OMSRuntimeException", "", "", "leader"})));
    EXPECT_TRUE(greet(node_in(1, false)).probe_ms);
    EXPECT_GT(greet(node_in(2, true)).probe_ms.value_or(0), 0);
    EXPECT_FALSE(greet(node_in(2, true)).probe_ms);
    connected.get();
}

TEST_F(Scripted, BadAnswersEndTheConnection) {
    connect();
    for (const auto kind : {FrameKind::stored, FrameKind::result, FrameKind::error}) {
        auto sent = send("q");
        const auto request = expect(FrameKind::send).request;
        say(framed(static_cast<FrameKind>(99), request));
        say(framed(FrameKind::stored, request + 1));
        say(framed(kind, request, wire::encode(wire::Stored{})));
        EXPECT_EQ(sent.get(), 1500);
        EXPECT_EQ(greet(welcome()).channel, channel);
    }
    EXPECT_EQ(send(std::string(2000, 'q')).get(), 1413);
}

TEST_F(Scripted, SilenceEndsTheConnection) {
    connect(welcome(10));
    EXPECT_EQ(greet(welcome()).channel, channel);
    say(framed(FrameKind::ping, 7));
    EXPECT_EQ(expect(FrameKind::pong).request, 7U);
}

TEST_F(Scripted, RepeatsInOrderAfterRestoring) {
    connect();
    const auto subscription = subscribe();
    auto first = send("first");
    client->settle(subscription, {wire::verb::ack, 9}, {});
    auto moved = std::async(std::launch::async, [&] { client->move(subscription, 9, {0}, client->deadline()); });
    EXPECT_EQ(wire::decode<wire::Send>(expect(FrameKind::send).body).since_ms, 0);
    say(framed(FrameKind::done, 0, wire::encode(wire::Done{{expect(FrameKind::settle).request}})));
    expect(FrameKind::call);
    shutdown(peer, SHUT_WR);
    EXPECT_EQ(code_of([&] { moved.get(); }), 1410);
    EXPECT_EQ(send("never written", Clock::now()).get(), 1503);
    auto second = send("second");

    greet(welcome());
    answer("subscribe", 2);
    answer("resume_leases", packed_empty_list);
    const auto again = expect(FrameKind::send);
    EXPECT_GE(wire::decode<wire::Send>(again.body).since_ms, 49'000);
    // It was confirmed, but not flushed.
    EXPECT_EQ(wire::decode<wire::Settle>(expect(FrameKind::settle).body).subscription, 2);
    EXPECT_EQ(wire::decode<wire::Send>(expect(FrameKind::send).body).items.at(0).destination, "second");
    say(framed(FrameKind::stored, again.request, wire::encode(wire::Stored{{{}}})));
    EXPECT_EQ(first.get(), 0);
    shutdown(peer, SHUT_WR);
    point->close();
    EXPECT_EQ(second.get(), 1410);
    EXPECT_EQ(code_of([&] { send("closed"); }), 1503);
}

TEST_F(Scripted, ReleasesWhatComesAfterCancel) {
    connect();
    const auto ticket = client->fetch(subscribe(), 1, Duration::max(), [](auto, const wire::Delivered& delivered) {
        EXPECT_TRUE(delivered.deliveries.empty());
    });
    const auto request = expect(FrameKind::fetch).request;
    client->cancel(ticket);
    EXPECT_EQ(expect(FrameKind::cancel).request, request);
    say(framed(FrameKind::delivered, request, wire::encode(wire::Delivered{{{.lease_id = 4}}})));
    expect(FrameKind::received);
    EXPECT_EQ(wire::decode<wire::Settle>(expect(FrameKind::settle).body).steps.at(0).verb, wire::verb::release);
}

TEST_F(Scripted, AFetchWaitsForTheAnswerToACancelledOne) {
    connect();
    const auto subscription = subscribe();
    const auto fetch = [&] { return client->fetch(subscription, 1, Duration::max(), [](auto, const auto&) {}); };
    auto ticket = fetch();
    const auto replace_fetch = [&] {
        const auto request = expect(FrameKind::fetch).request;
        client->cancel(ticket);
        ticket = fetch();
        expect(FrameKind::cancel);
        client->started(1, 0, 1, false);  // Other requests do not wait.
        expect(FrameKind::started);
        return request;
    };
    say(framed(FrameKind::delivered, replace_fetch(), wire::encode(wire::Delivered{{{.lease_id = 4}}})));
    expect(FrameKind::received);
    expect(FrameKind::settle);
    say(framed(FrameKind::error, replace_fetch(), wire::encode(wire::Refusal{.code = 1410})));
    replace_fetch();
    shutdown(peer, SHUT_WR);
    greet(welcome());
    answer("subscribe", 2);
    answer("resume_leases", packed_empty_list);
    expect(FrameKind::settle);
    expect(FrameKind::fetch);
}

TEST_F(Scripted, ClosesFromItsOwnThread) {
    connect();
    std::promise<int> waited;
    client->after({}, [&] {
        point.reset();
        waited.set_value(code_of([&] { client->call(wire::op::ListNamespaces{}, {}); }));
    });
    EXPECT_EQ(waited.get_future().get(), 1418);
    char byte = 0;
    EXPECT_EQ(read(readable(peer), &byte, 1), 0);
    // The thread that closes holds the client until it is done.
    EXPECT_TRUE(testing::until([&] { return client.use_count() == 1; }));
}

TEST(Secured, TlsAndUsers) {
    auto folder = (std::filesystem::temp_directory_path() / "oms-tls-XXXXXX").string();
    ASSERT_NE(mkdtemp(folder.data()), nullptr);
    const std::shared_ptr<void> removal(nullptr, [&](void*) { std::filesystem::remove_all(folder); });
    const auto path = [&](const std::string& name) { return folder + "/" + name; };
    for (const std::string name : {"server", "client"}) {
        ASSERT_EQ(testing::run({"openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256",
                                "-nodes", "-subj", "/CN=" + name, "-addext", "subjectAltName=DNS:localhost", "-keyout",
                                path(name + ".key"), "-out", path(name + ".pem")}),
                  0);
    }
    std::ofstream(path("oms.toml")) << "[tls]\ncertificate = '" << path("server.pem") << "'\nkey = '"
                                    << path("server.key") << "'\nclient_authority = '" << path("client.pem")
                                    << "'\nclient = 'optional'\n";
    std::string user;
    testing::Server server({"--config", path("oms.toml")}, [&](const std::string& store) {
        testing::run_oms(
            {"user", "add", "till", "--grant", "admin *", "--subject", "CN=client", "--store", store, "--json"}, &user);
    });
    const auto token = nlohmann::json::parse(user)["token"].get<std::string>();
    const auto url = "oms://localhost:" + std::to_string(server.port());
    const auto trusting = "?TLS_AUTHORITY=" + path("server.pem");
    const auto list = [](const AccessPoint& point) {
        Client::of(point)->call(wire::op::ListNamespaces{}, Client::of(point)->deadline({Duration{60'000}}));
    };
    const auto attempt = [&](const std::string& where, const std::string& key) {
        return code_of([&] { list(AccessPoint(where, quiet({{"ACCOUNT_KEY", key}}))); });
    };
    EXPECT_EQ(attempt(url + trusting, token), 0);
    EXPECT_EQ(attempt(url + trusting + "&TLS_CERTIFICATE=" + path("client.pem") + "&TLS_KEY=" + path("client.key"), ""),
              0);
    EXPECT_EQ(attempt(url + trusting, ""), 1401);
    EXPECT_EQ(attempt(url + trusting, "wrong"), 1401);
    EXPECT_EQ(attempt(server.url() + trusting, token), 10000) << "the certificate is for another host";
    EXPECT_EQ(attempt(url + "?TLS=true", token), 10000) << "its authority is unknown";
    EXPECT_EQ(attempt(url + "?TLS_AUTHORITY=" + path("missing"), token), 1418);
    EXPECT_NE(attempt(url, token), 0);

    std::atomic<bool> valid = true;
    auto options = quiet();
    options.account_key = [&] { return valid ? token : "wrong"; };
    const AccessPoint point(url + trusting, options);
    valid = false;
    server.start();
    EXPECT_EQ(code_of([&] { list(point); }), 1401);
    valid = true;
    EXPECT_TRUE(testing::until([&] { return code_of([&] { list(point); }) == 0; }));
}

TEST(Loops, TasksRunInTheOrderOfTheirPostsFromAnyThread) {
    const auto loop = Loop::make();
    std::string order;
    loop->post([&] {
        loop->post([&] { order += "own "; });
        std::async(std::launch::async, [&] { loop->post([&] { order += "other"; }); }).get();
        loop->stop();
    });
    loop->run();
    EXPECT_EQ(order, "own other");
}

}  // namespace
}  // namespace oms::detail
