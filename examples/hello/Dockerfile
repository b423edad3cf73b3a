FROM python:3.13-slim
RUN pip install --no-cache-dir flask~=3.1 gunicorn~=23.0 psycopg2-binary~=2.9
WORKDIR /app
COPY app.py .
USER nobody
CMD ["gunicorn", "--bind=0.0.0.0:8000", "--threads=4", "app:app"]
