// The adapter of the conformance kit: it speaks spec/conformance.md on standard input and output.
#include <atomic>
#include <iostream>
#include <list>
#include <thread>

#include "adapter.hpp"

namespace oms::adapter {
namespace {

/// The requests of the kit, each in a thread of its own.
class Session {
public:
    explicit Session(std::string url) : url_(std::move(url)) {
        for (const auto add :
             {add_access_points, add_producers, add_consumers, add_streams, add_resources, add_services}) {
            add(operations_);
        }
    }

    ~Session() {
        ending_.request_stop();
        for (auto& task : tasks_) task.thread.request_stop();
        tasks_.clear();
        handles_.release_all();
    }

    void take(Json request) {
        tasks_.remove_if([](const Task& task) { return task.done.load(); });
        if (request.contains("cancel")) {
            for (auto& task : tasks_) {
                if (task.id == request.at("cancel")) task.thread.request_stop();
            }
            return;
        }
        auto& task = tasks_.emplace_back();
        task.id = request.at("id");
        request.emplace("arguments", Json::object());
        task.thread = std::jthread([this, &task, given = std::move(request)](const std::stop_token& stop) {
            auto answer = perform(given, stop);
            answer["id"] = task.id;
            const auto line = answer.dump(-1, ' ', false, Json::error_handler_t::replace);
            const std::scoped_lock lock(output_);
            std::cout << line << '\n' << std::flush;
            task.done = true;
        });
    }

private:
    struct Task {
        Json id;
        std::atomic<bool> done;
        std::jthread thread;
    };

    Json perform(const Json& request, const std::stop_token& stop) {
        try {
            const Call call{request.at("arguments"), handles_, url_, stop, ending_.get_token()};
            return {{"result", operations_.perform(request.at("operation").get<std::string>(), call)}};
        } catch (const RuntimeException& error) {
            Json refusal{{"class", error.class_name()}, {"code", error.code()}, {"reason", error.reason()}};
            if (!error.field().empty()) refusal["field"] = error.field();
            return {{"error", refusal}};
        } catch (const std::exception& error) {
            const auto* name = stop.stop_requested() ? "cancelled" : "exception";
            return {{"error", {{"class", name}, {"code", nullptr}, {"reason", error.what()}}}};
        }
    }

    std::string url_;
    Operations operations_;
    Handles handles_;
    std::stop_source ending_;
    std::mutex output_;
    std::list<Task> tasks_;
};

}  // namespace
}  // namespace oms::adapter

int main(int argc, char** argv) try {
    if (argc != 2) {
        std::cerr << "usage: adapter URL\n";
        return 2;
    }
    // Tied streams would be flushed outside the lock of the output.
    std::ios::sync_with_stdio(false);
    std::cin.tie(nullptr);
    std::cerr.tie(nullptr);
    oms::adapter::Session session(argv[1]);
    for (std::string line; std::getline(std::cin, line);) session.take(oms::adapter::Json::parse(line));
} catch (const std::exception& error) {
    std::cerr << error.what() << '\n';
    return 1;
}
